//! A small private disk for a test: ext4 in an image file on a loop device.
//!
//! The disk can be filled up. It can also produce real I/O errors, if the image is on a tmpfs that has no
//! space for some of its blocks.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::TempDir;

use crate::tools;

const MIB: u64 = 1 << 20;
/// The block size of the file systems, which is also the page size of their loop devices.
const BLOCK: u64 = 4096;
const PROGRAMS: [&str; 5] = ["mkfs.ext4", "dumpe2fs", "filefrag", "mount", "umount"];

/// A mounted file system. It is unmounted on drop, including during a panic.
#[derive(Debug)]
pub struct Disk {
    /// The mount points, in mount order.
    mounts: Vec<PathBuf>,
    image: PathBuf,
    folder: TempDir,
}

impl Disk {
    /// Creates a healthy disk of `mib` MiB.
    pub fn healthy(mib: u64) -> Self {
        let mut disk = Self::prepare("disk.img");
        disk.format(mib);
        disk.mount_image();
        disk
    }

    /// Creates a thinly provisioned disk of `mib` MiB. Only `backed_mib` MiB, plus the file system's
    /// metadata, can be written before the device fails.
    pub fn thin_provisioned(mib: u64, backed_mib: u64) -> Self {
        let mut disk = Self::prepare("backing/disk.img");
        disk.mount_backing(mib);
        disk.format(mib);
        disk.allocate_metadata();
        disk.resize_backing(disk.allocated_bytes() + backed_mib * MIB);
        disk.mount_image();
        disk
    }

    /// Creates a disk that is healthy until [`Disk::fail_writes_from`] is called.
    pub fn with_fault_injection(mib: u64) -> Self {
        let mut disk = Self::prepare("backing/disk.img");
        disk.mount_backing(mib);
        disk.format(mib);
        fill_holes(&disk.image, 0..mib * MIB);
        disk.mount_image();
        disk
    }

    /// Returns the mount point.
    pub fn path(&self) -> PathBuf {
        self.folder.path().join("disk")
    }

    /// Returns the free space in bytes.
    pub fn free_bytes(&self) -> u64 {
        let stat = statvfs(self.path()).unwrap();
        stat.f_bavail * stat.f_frsize
    }

    /// Returns `true` if ext4 has made the file system read-only, as it does when it cannot write its metadata.
    pub fn is_read_only(&self) -> bool {
        // The mount options do not show this on every kernel.
        tempfile::tempfile_in(self.path()).is_err_and(|error| error.kind() == ErrorKind::ReadOnlyFilesystem)
    }

    /// Mounts the file system again, which replays its journal and makes it writable.
    pub fn remount(&self) {
        output(Command::new("umount").arg(self.path()));
        output(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(self.path()));
    }

    /// Fills the disk with a file unrelated to the store, leaving `leave` bytes free. Returns the file's
    /// path.
    pub fn fill(&self, leave: u64) -> PathBuf {
        let path = self.path().join("foreign");
        let file = OpenOptions::new().create(true).append(true).open(&path).unwrap();
        let mut piece = MIB;
        while piece >= BLOCK {
            if self.free_bytes() < leave + piece {
                piece /= 2;
                continue;
            }
            match (&file).write_all(&vec![b'f'; usize::try_from(piece).unwrap()]) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => piece /= 2,
                Err(error) => panic!("{}: {error}", path.display()),
            }
        }
        file.sync_all().unwrap();
        path
    }

    /// Makes writes fail for the blocks of `file` from `offset` on. Returns `false` if there are no such
    /// blocks.
    ///
    /// The blocks must not hold data yet, because they will read as zeros.
    pub fn fail_writes_from(&self, file: &Path, offset: u64) -> bool {
        // Sync first, because blocks under delayed allocation have no physical location yet.
        File::open(file).unwrap().sync_all().unwrap();
        let listed = output(Command::new("filefrag").args(["-e", "-b4096"]).arg(file));
        let image = OpenOptions::new().write(true).open(&self.image).unwrap();
        let mut broken = 0;
        for extent in listed.lines().filter_map(parse_extent) {
            let skip = (offset / BLOCK).saturating_sub(extent.logical);
            if skip < extent.count {
                let (at, count) = (extent.physical + skip, extent.count - skip);
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                fallocate(&image, flags, at * BLOCK, count * BLOCK).unwrap();
                broken += count;
            }
        }
        // Shrink the tmpfs to its current usage, so that the holes cannot be filled again.
        self.resize_backing(self.allocated_bytes());
        broken > 0
    }

    /// Makes every block of the device writable again.
    pub fn repair(&self) {
        let bytes = fs::metadata(&self.image).unwrap().len();
        self.resize_backing(bytes + MIB);
        fill_holes(&self.image, 0..bytes);
    }

    fn prepare(image: &str) -> Self {
        tools::require_programs(&PROGRAMS);
        let folder = tempfile::tempdir().unwrap();
        Self { mounts: Vec::new(), image: folder.path().join(image), folder }
    }

    fn format(&self, mib: u64) {
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(&self.image).unwrap();
        file.set_len(mib * MIB).unwrap();
        drop(file);
        let mut command = Command::new("mkfs.ext4");
        // Reserve no blocks for root, because the tests run as root. Initialise all metadata now instead of
        // lazily.
        command.args(["-q", "-F", "-b", "4096", "-m", "0", "-N", "4096", "-J", "size=4", "-E"]);
        command.arg("nodiscard,lazy_itable_init=0,lazy_journal_init=0").arg(&self.image);
        output(&mut command);
    }

    fn mount_backing(&mut self, mib: u64) {
        let path = self.folder.path().join("backing");
        fs::create_dir(&path).unwrap();
        let size = format!("size={}m", mib + 4);
        self.mount(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "none"]).arg(&path), path.clone());
    }

    fn mount_image(&mut self) {
        let (image, path) = (self.image.clone(), self.path());
        fs::create_dir(&path).unwrap();
        self.mount(Command::new("mount").args(["-o", "loop"]).arg(image).arg(&path), path.clone());
    }

    fn mount(&mut self, command: &mut Command, path: PathBuf) {
        tools::require(rustix::process::geteuid().is_root(), "permission to mount file systems");
        output(command);
        self.mounts.push(path);
    }

    /// Returns the number of bytes of the image that are allocated on the tmpfs.
    fn allocated_bytes(&self) -> u64 {
        let stat = statvfs(self.folder.path().join("backing")).unwrap();
        (stat.f_blocks - stat.f_bfree) * stat.f_frsize
    }

    fn resize_backing(&self, bytes: u64) {
        let size = format!("remount,size={}", bytes.next_multiple_of(BLOCK));
        output(Command::new("mount").args(["-o", &size]).arg(self.folder.path().join("backing")));
    }

    /// Allocates backing storage for every block that the file system uses for metadata.
    fn allocate_metadata(&self) {
        let listed = output(Command::new("dumpe2fs").arg(&self.image));
        let mut from = 0;
        for line in listed.lines().filter_map(|line| line.strip_prefix("  Free blocks: ")) {
            for range in line.trim().split(", ").filter(|range| !range.is_empty()) {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                let (first, last): (u64, u64) = (first.parse().unwrap(), last.parse().unwrap());
                fill_holes(&self.image, from * BLOCK..first * BLOCK);
                from = last + 1;
            }
        }
        fill_holes(&self.image, from * BLOCK..fs::metadata(&self.image).unwrap().len());
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        for path in self.mounts.drain(..).rev() {
            let unmount = |args: &[&str]| {
                let output = Command::new("umount").args(args).arg(&path).output();
                output.is_ok_and(|output| output.status.success())
            };
            // If a process still has a file open, a lazy unmount completes when that file is closed.
            if !unmount(&[]) && !unmount(&["--lazy"]) {
                eprintln!("{} stays mounted", path.display());
            }
        }
    }
}

/// A contiguous part of a file and its location on the device, in blocks.
struct Extent {
    logical: u64,
    physical: u64,
    count: u64,
}

/// Parses a line of `filefrag -e`: number, logical first..last, physical first..last, length, and further
/// columns.
fn parse_extent(line: &str) -> Option<Extent> {
    let mut parts = line.split(':').map(str::trim);
    parts.next()?.parse::<u32>().ok()?;
    let first = |range: &str| range.split("..").next()?.trim().parse().ok();
    let (logical, physical) = (first(parts.next()?)?, first(parts.next()?)?);
    Some(Extent { logical, physical, count: parts.next()?.parse().ok()? })
}

/// Allocates blocks for the holes in `range`, without changing the file's contents.
fn fill_holes(file: &Path, range: std::ops::Range<u64>) {
    let file = OpenOptions::new().write(true).open(file).unwrap();
    if !range.is_empty() {
        fallocate(&file, FallocateFlags::KEEP_SIZE, range.start, range.end - range.start).unwrap();
    }
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
