//! A guest for a [`Hypervisor`](super::hypervisor::Hypervisor): its domain XML, and a boot sector instead of an
//! operating system. The boot sector waits for a key press and performs the corresponding action, so a test can trigger
//! each event from inside the guest at a chosen moment.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

/// The size of a disk sector.
const SECTOR_BYTES: usize = 512;
/// The byte that the guest writes to its serial port on each boot.
pub const BOOTED: u8 = b'R';

static GUESTS: AtomicU32 = AtomicU32::new(1);

/// A key press, named after the action that it triggers in the boot sector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// Resets the machine, as a guest that reboots does.
    Reboot,
    /// Powers the machine off, as a guest that was shut down does.
    PowerOff,
    /// Reports a kernel panic to the pvpanic device.
    Panic,
    /// Arms the watchdog with a zero timeout, so that it fires immediately.
    Watchdog,
    /// Fills the disk, starting after the boot sector.
    Write,
    /// Dirties memory continuously, so that a slow migration never converges.
    Dirty,
}

impl Key {
    const ALL: [Key; 6] = [
        Key::Reboot,
        Key::PowerOff,
        Key::Panic,
        Key::Watchdog,
        Key::Write,
        Key::Dirty,
    ];

    /// Returns the key name for `virsh send-key`.
    pub fn code(self) -> &'static str {
        match self {
            Key::Reboot => "KEY_R",
            Key::PowerOff => "KEY_O",
            Key::Panic => "KEY_P",
            Key::Watchdog => "KEY_W",
            Key::Write => "KEY_D",
            Key::Dirty => "KEY_M",
        }
    }

    /// Returns the character that the BIOS reports for this key.
    fn letter(self) -> u8 {
        match self {
            Key::Reboot => b'r',
            Key::PowerOff => b'o',
            Key::Panic => b'p',
            Key::Watchdog => b'w',
            Key::Write => b'd',
            Key::Dirty => b'm',
        }
    }

    /// Returns the key's 16-bit machine code. Afterwards, the boot sector waits for the next key.
    fn instructions(self) -> &'static [&'static [u8]] {
        match self {
            Key::Reboot => &[
                &[0xb0, 0xfe], // mov al, 0feh
                &[0xe6, 0x64], // out 64h, al       the keyboard controller pulls the reset line
            ],
            Key::PowerOff => &[
                &[0xba, 0x04, 0x06], // mov dx, 604h      PM1a control, at the port that SeaBIOS assigns
                &[0xb8, 0x00, 0x20], // mov ax, 2000h     sleep enable, type 0: off
                &[0xef],             // out dx, ax
            ],
            Key::Panic => &[
                &[0xba, 0x05, 0x05], // mov dx, 505h      pvpanic
                &[0xb0, 0x01],       // mov al, 1         the guest has panicked
                &[0xee],             // out dx, al
            ],
            Key::Watchdog => &[
                &[0xba, 0x43, 0x04], // mov dx, 443h      ib700: enable
                &[0xb0, 0x0f],       // mov al, 0fh       in 0 s
                &[0xee],             // out dx, al
            ],
            Key::Write => &[
                &[0xbe, 0x00, 0x7e],       // mov si, 7e00h     the packet that int 13h reads
                &[0xc7, 0x04, 0x10, 0x00], // mov word [si], 16        packet length
                &[0xc7, 0x44, 0x02, 0x7f, 0x00], // mov word [si+2], 127     sectors
                &[0xc7, 0x44, 0x04, 0x00, 0x00], // mov word [si+4], 0       from 1000:0000
                &[0xc7, 0x44, 0x06, 0x00, 0x10], // mov word [si+6], 1000h
                &[0xc7, 0x44, 0x08, 0x01, 0x00], // mov word [si+8], 1       to sector 1
                &[0xc7, 0x44, 0x0a, 0x00, 0x00], // mov word [si+10], 0
                &[0xc7, 0x44, 0x0c, 0x00, 0x00], // mov word [si+12], 0
                &[0xc7, 0x44, 0x0e, 0x00, 0x00], // mov word [si+14], 0
                &[0xb2, 0x80],             // again: mov dl, 80h       the first disk
                &[0xb8, 0x00, 0x43],       // mov ax, 4300h            write by packet
                &[0xcd, 0x13],             // int 13h
                &[0x72, 0x0a],             // jc end                   past the end of the disk
                &[0x83, 0x44, 0x08, 0x7f], // add word [si+8], 127
                &[0x83, 0x54, 0x0a, 0x00], // adc word [si+10], 0
                &[0xeb, 0xed],             // jmp again
            ],
            // With TCG emulation, QEMU before 9.0 misses repeated writes to a page during migration until the guest's
            // TLB is flushed. The QEMU fix is "physmem: Fix migration dirty bitmap coherency with TCG memory access".
            // As a workaround, this loop flushes the TLB by toggling the WP bit in cr0.
            Key::Dirty => &[
                &[0xfc],                               // cld
                &[0x0f, 0x20, 0xc0],                   // round: mov eax, cr0
                &[0x66, 0x35, 0x00, 0x00, 0x01, 0x00], // xor eax, 10000h   the bit WP
                &[0x0f, 0x22, 0xc0],                   // mov cr0, eax
                &[0xb8, 0x55, 0x55],                   // mov ax, 5555h
                &[0xbb, 0x00, 0x10],                   // mov bx, 1000h
                &[0x8e, 0xc3],                         // segment: mov es, bx
                &[0x31, 0xff],                         // xor di, di
                &[0xb9, 0x00, 0x80],                   // mov cx, 8000h
                &[0xf3, 0xab],                         // rep stosw         64 KiB
                &[0x81, 0xc3, 0x00, 0x10],             // add bx, 1000h
                &[0x81, 0xfb, 0x00, 0x90],             // cmp bx, 9000h
                &[0x72, 0xed],                         // jb segment
                &[0xeb, 0xd9],                         // jmp round
            ],
        }
    }
}

/// Builds the boot sector, which sets up segments and stack, writes [`BOOTED`] and waits for keys.
pub fn boot_sector() -> Vec<u8> {
    let start: &[&[u8]] = &[
        &[0xfa],             // cli
        &[0x31, 0xc0],       // xor ax, ax
        &[0x8e, 0xd8],       // mov ds, ax
        &[0x8e, 0xc0],       // mov es, ax
        &[0x8e, 0xd0],       // mov ss, ax
        &[0xbc, 0x00, 0x7c], // mov sp, 7c00h     the stack grows down from the sector
        &[0xfb],             // sti
        &[0xba, 0xf8, 0x03], // mov dx, 3f8h      the first serial port
        &[0xb0, BOOTED],     // mov al, 'R'
        &[0xee],             // out dx, al
    ];
    let mut code = start.concat();
    let wait = code.len();
    code.extend([0xb4, 0x00]); // wait: mov ah, 0
    code.extend([0xcd, 0x16]); // int 16h           the next key into al; halted until then
    for key in Key::ALL {
        let mut body = key.instructions().concat();
        let after_compare = code.len() + 4;
        body.extend(jump(after_compare + body.len(), wait));
        code.extend([0x3c, key.letter()]); // cmp al, letter
        code.extend([0x75, u8::try_from(body.len()).expect("a short jump")]); // jne past the body
        code.extend(body);
    }
    code.extend(jump(code.len(), wait));
    assert!(code.len() <= SECTOR_BYTES - 2, "the code overflows");
    code.resize(SECTOR_BYTES - 2, 0);
    code.extend([0x55, 0xaa]); // the boot signature
    code
}

/// Encodes `jmp to` for an instruction at `from`. Both are offsets from the start of the sector.
fn jump(from: usize, to: usize) -> [u8; 3] {
    let next_instruction = i16::try_from(from + 3).expect("within the sector");
    let distance = i16::try_from(to).expect("within the sector") - next_instruction;
    let [low, high] = distance.to_le_bytes();
    [0xe9, low, high]
}

/// The kind of disk that a guest has. Each contains the boot sector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disk {
    /// A private image file with enough space.
    Own,
    /// A sparse image that is much larger than its file system, so that writes run out of space.
    Small,
    /// An image at this path, which several hypervisors can share.
    At(PathBuf),
}

/// The instance metadata that Nova writes into the domain XML.
#[derive(Debug, Clone)]
pub struct Nova {
    pub display_name: String,
    pub flavor: String,
    pub user_id: String,
    pub project_id: String,
    /// The image ID, or `None` if the instance boots from a volume.
    pub image: Option<String>,
}

/// A guest definition: by default 16 MiB of memory, no KVM and only essential devices.
#[derive(Debug, Clone)]
pub struct Guest {
    pub name: String,
    pub uuid: String,
    pub disk: Option<Disk>,
    on_crash: &'static str,
    watchdog: &'static str,
    nova: Option<Nova>,
    interface: Option<String>,
    has_balloon: bool,
}

impl Guest {
    /// Creates a guest without a disk. It halts in the BIOS, which makes it the cheapest running guest.
    pub fn idle(name: &str) -> Self {
        let number = GUESTS.fetch_add(1, Ordering::Relaxed);
        Guest {
            name: name.to_owned(),
            uuid: format!("{:08x}-0000-4000-8000-{number:012x}", std::process::id()),
            disk: None,
            on_crash: "preserve",
            watchdog: "pause",
            nova: None,
            interface: None,
            has_balloon: false,
        }
    }

    /// Creates a guest whose boot sector responds to [`Key`] presses.
    pub fn new(name: &str) -> Self {
        Guest::idle(name).disk(Disk::Own)
    }

    pub fn disk(mut self, disk: Disk) -> Self {
        self.disk = Some(disk);
        self
    }

    /// Sets libvirt's action on a guest panic: `preserve`, `destroy` or `restart`.
    pub fn on_crash(mut self, action: &'static str) -> Self {
        self.on_crash = action;
        self
    }

    /// Sets the action when the watchdog fires: `pause`, `reset`, `poweroff`, `shutdown` or `none`.
    pub fn watchdog(mut self, action: &'static str) -> Self {
        self.watchdog = action;
        self
    }

    pub fn nova(mut self, nova: Nova) -> Self {
        self.nova = Some(nova);
        self
    }

    /// Adds a tap interface with this name, which exists only in the hypervisor's network namespace.
    pub fn interface(mut self, tap: &str) -> Self {
        self.interface = Some(tap.to_owned());
        self
    }

    /// Adds a balloon device, which provides memory statistics.
    pub fn balloon(mut self) -> Self {
        self.has_balloon = true;
        self
    }

    /// Returns the domain XML for the given disk image and serial port file.
    pub fn xml(&self, image: Option<&str>, serial: &str) -> String {
        let balloon = if self.has_balloon { "virtio" } else { "none" };
        format!(
            "<domain type='qemu'>
  <name>{name}</name>
  <uuid>{uuid}</uuid>
{metadata}  <memory unit='MiB'>16</memory>
  <vcpu>1</vcpu>
  <os><type arch='x86_64' machine='pc'>hvm</type><boot dev='hd'/></os>
  <features><acpi/></features>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>{on_crash}</on_crash>
  <devices>
    <emulator>/usr/bin/qemu-system-x86_64</emulator>
{disk}{interface}    <controller type='usb' model='none'/>
    <serial type='file'><source path='{serial}'/></serial>
    <watchdog model='ib700' action='{watchdog}'/>
    <panic model='isa'/>
    <memballoon model='{balloon}'/>
  </devices>
</domain>
",
            name = self.name,
            uuid = self.uuid,
            metadata = self.nova.as_ref().map(metadata).unwrap_or_default(),
            on_crash = self.on_crash,
            disk = image.map(disk).unwrap_or_default(),
            interface = self.interface.as_deref().map(interface).unwrap_or_default(),
            watchdog = self.watchdog,
        )
    }
}

/// Returns the XML of a disk that, unlike Nova's, pauses the guest on an I/O error. It uses the page cache, because not
/// every kernel supports direct I/O on tmpfs.
fn disk(image: &str) -> String {
    format!(
        "    <disk type='file' device='disk'>
      <driver name='qemu' type='raw' cache='writeback' error_policy='stop'/>
      <source file='{image}'/><target dev='hda' bus='ide'/>
    </disk>
"
    )
}

fn interface(tap: &str) -> String {
    format!(
        "    <interface type='ethernet'><target dev='{tap}'/><model type='virtio'/></interface>\n"
    )
}

fn metadata(nova: &Nova) -> String {
    let mut text = String::from(
        "  <metadata>\n    <nova:instance xmlns:nova='http://openstack.org/xmlns/libvirt/nova/1.1'>\n",
    );
    let _ = write!(
        text,
        "      <nova:package version='27.5.0'/>
      <nova:name>{}</nova:name>
      <nova:creationTime>2026-01-02 03:04:05</nova:creationTime>
      <nova:flavor name='{}'>
        <nova:memory>16</nova:memory><nova:disk>1</nova:disk><nova:swap>0</nova:swap>
        <nova:ephemeral>0</nova:ephemeral><nova:vcpus>1</nova:vcpus>
      </nova:flavor>
      <nova:owner>
        <nova:user uuid='{}'>somebody</nova:user><nova:project uuid='{}'>demo</nova:project>
      </nova:owner>
",
        nova.display_name, nova.flavor, nova.user_id, nova.project_id
    );
    if let Some(image) = &nova.image {
        let _ = writeln!(text, "      <nova:root type='image' uuid='{image}'/>");
    }
    text + "    </nova:instance>\n  </metadata>\n"
}
