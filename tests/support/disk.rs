//! A private file system that a test can freeze: ext4 on a loop device.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::run;

/// The default disk size.
const BYTES: u64 = 64 << 20;

/// A mounted disk. Create it before the processes that use it, so that it is dropped after them.
pub struct Disk {
    at: PathBuf,
    frozen: Option<Child>,
}

impl Disk {
    /// Creates a disk of the default size and mounts it at `path`.
    pub fn at(path: &Path) -> Self {
        Disk::of(BYTES, path)
    }

    /// Creates a disk of `bytes` bytes and mounts it at `path`.
    pub fn of(bytes: u64, path: &Path) -> Self {
        assert!(
            Path::new("/dev/loop-control").exists(),
            "these tests freeze a file system and need loop devices"
        );
        let image = path.with_extension("img");
        let file = File::create(&image).expect("make a file");
        file.set_len(bytes).expect("set the file size");
        run(Command::new("mkfs.ext4").arg("-q").arg(&image));
        fs::create_dir_all(path).expect("create a directory");
        run(Command::new("mount")
            .args(["-o", "loop"])
            .arg(&image)
            .arg(path));
        Disk {
            at: path.to_owned(),
            frozen: None,
        }
    }

    /// Freezes the file system, which blocks all writes. A helper process thaws the file system when its pipe from this
    /// process closes. A killed test therefore leaves nothing frozen.
    pub fn freeze(&mut self) {
        let mut holder = Command::new("sh")
            .args([
                "-c",
                "fsfreeze -f \"$0\" && echo frozen && read end; fsfreeze -u \"$0\"",
            ])
            .arg(&self.at)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("start a shell");
        let mut line = String::new();
        let stdout = holder.stdout.as_mut().expect("its stdout");
        BufReader::new(stdout)
            .read_line(&mut line)
            .expect("read the shell's output");
        assert_eq!(line, "frozen\n");
        self.frozen = Some(holder);
    }

    /// Thaws the file system, which lets blocked writes complete.
    pub fn thaw(&mut self) {
        if let Some(mut holder) = self.frozen.take() {
            drop(holder.stdin.take());
            holder.wait().expect("wait for the shell");
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.thaw();
        // Unmount lazily, because a failed test's processes may still be using the disk.
        let _ = Command::new("umount").arg("-l").arg(&self.at).output();
    }
}

/// Writes to `path` until the file system is full.
pub fn fill(path: &Path) {
    let mut file = File::create(path).expect("make a file");
    for size in [1 << 20, 4096, 1] {
        let block = vec![0; size];
        while file.write_all(&block).is_ok() {}
    }
    let _ = file.sync_all();
}
