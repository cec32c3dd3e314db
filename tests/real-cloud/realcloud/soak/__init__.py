"""Random faults and requests on the real cloud, judged from outside. See ../../SOAK.md."""
