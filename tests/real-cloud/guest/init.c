/*
 * The guest's only process. It appends numbered records to a journal on the root disk and on any second disk,
 * and acknowledges each on the serial console once fdatasync() has returned:
 *
 *     ack BOOT SEQUENCE UPTIME
 *
 * Record n is in sector n of the journal. After a boot, writing continues at the first empty sector.
 * The line "poweroff" on the console makes the guest power itself off.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <net/if.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/reboot.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* Keep these in step with realcloud/verify.py. */
#define JOURNAL_OFFSET (64L << 20)
#define SECTOR 512
#define MAGIC "record "

#define PERIOD_MICROSECONDS 250000

static char buffer[512 * SECTOR] __attribute__((aligned(4096)));

static double uptime(void)
{
    struct timespec now;
    clock_gettime(CLOCK_BOOTTIME, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

/* The file names are numbered in dependency order. */
static void load_modules(void)
{
    glob_t found;
    if (glob("/modules/*", 0, NULL, &found))
        return;
    for (size_t i = 0; i < found.gl_pathc; i++)
        if (syscall(SYS_finit_module, open(found.gl_pathv[i], O_RDONLY), "", 0))
            perror(found.gl_pathv[i]);
}

/* With a port, the guest then answers pings at its IPv6 link-local address, and needs no DHCP. */
static void raise_interface(void)
{
    struct ifreq request = {.ifr_name = "eth0", .ifr_flags = IFF_UP};
    ioctl(socket(AF_INET, SOCK_DGRAM, 0), SIOCSIFFLAGS, &request);
}

static void obey_console(void)
{
    char line[16] = "";
    struct pollfd console = {.fd = STDIN_FILENO, .events = POLLIN};
    if (poll(&console, 1, 0) > 0 && read(STDIN_FILENO, line, sizeof line - 1) > 0 && !strcmp(line, "poweroff\n"))
        reboot(RB_POWER_OFF);
}

static long first_empty_sector(int disk)
{
    for (long sector = 0;;) {
        if (pread(disk, buffer, sizeof buffer, JOURNAL_OFFSET + sector * SECTOR) != sizeof buffer) {
            perror("error: read");
            sleep(1);
            continue;
        }
        for (size_t at = 0; at < sizeof buffer; at += SECTOR, sector++)
            if (memcmp(buffer + at, MAGIC, strlen(MAGIC)))
                return sector;
    }
}

static int append(int disk, long sequence)
{
    return pwrite(disk, buffer, SECTOR, JOURNAL_OFFSET + sequence * SECTOR) == SECTOR && !fdatasync(disk);
}

int main(void)
{
    char boot[9] = "";
    int disk;

    setvbuf(stdout, NULL, _IOLBF, 0);
    mount("proc", "/proc", "proc", 0, NULL);
    mount("dev", "/dev", "devtmpfs", 0, NULL);
    load_modules();
    raise_interface();
    if (read(open("/proc/sys/kernel/random/boot_id", O_RDONLY), boot, sizeof boot - 1) < 0)
        perror("error: boot_id");
    while ((disk = open("/dev/vda", O_RDWR | O_DIRECT)) < 0)
        usleep(PERIOD_MICROSECONDS);

    int second = open("/dev/vdb", O_RDWR | O_DIRECT);
    /* A swap disk is too small for a journal. */
    if (second >= 0 && lseek(second, 0, SEEK_END) <= JOURNAL_OFFSET)
        second = -1;
    long sequence = first_empty_sector(disk);
    if (second >= 0 && first_empty_sector(second) < sequence)
        sequence = first_empty_sector(second);
    printf("start %s %ld %.2f\n", boot, sequence, uptime());
    for (;; usleep(PERIOD_MICROSECONDS)) {
        obey_console();
        memset(buffer, 0, SECTOR);
        snprintf(buffer, SECTOR, MAGIC "%s %ld\n", boot, sequence);
        if (append(disk, sequence) && (second < 0 || append(second, sequence)))
            printf("ack %s %ld %.2f\n", boot, sequence++, uptime());
        else
            printf("error %s %ld %.2f %s\n", boot, sequence, uptime(), strerror(errno));
    }
}
