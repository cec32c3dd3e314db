//! The fuzz target for `ceph.conf`. The parser is private to the library, so its source is included here.

#[path = "../../src/agent/pollsters/libvirt/disks/ceph_conf.rs"]
mod parser;

use parser::CephConf;

pub(super) fn ceph_conf(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let conf = CephConf::parse(&text);
    let monitors = conf.monitors("nova");
    assert!(monitors.concat().len() <= text.len());
    for list in monitors {
        // An escaped value reads back unchanged.
        let escaped = String::from_iter(list.chars().flat_map(|c| ['\\', c]));
        let written = CephConf::parse(&format!("[global]\nmon_host = {escaped}\n"));
        assert_eq!(written.monitors("nova"), [list]);
    }
    if !text.contains('\r') {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(CephConf::parse(&windows), conf);
    }
    // No open quote, heading or continuation swallows the rest of the file.
    let longer = CephConf::parse(&format!("{text} \n[client.nova]\nfsid = last\n"));
    assert_eq!(longer.client_option("nova", "fsid"), Some("last"));
}
