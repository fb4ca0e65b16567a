"""Tells whether the kernel still has what an earlier process wrote without an fsync.

A restart of the machine drops that. So does a file system that shuts down in a storage outage, and is mounted again.
The id of the mount can't tell: each start of a container gives another one, and loses nothing.
But ext4, XFS, F2FS and Btrfs have a directory in /sys/fs while they are mounted, with a new inode number each time.
"""

import fcntl
import os
import uuid
from pathlib import Path

from outlive.paths import is_symlink, matching

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_FILE_SYSTEMS = Path("/sys/fs")
_BTRFS_IOC_FS_INFO, _FS_INFO_BYTES, _FSID = 0x8400941F, 1024, slice(16, 32)


def cache_id(directory: Path) -> str:
    """Return 36 characters that change when writes to this directory may have been dropped. Raises OSError."""
    name = _device_name(directory) or _btrfs_name(directory)
    mounted = [entry.stat().st_ino for entry in matching(_FILE_SYSTEMS, f"*/{name}")] if name else []
    return str(uuid.uuid5(uuid.UUID(_BOOT_ID.read_text().strip()), str(mounted)))


def _device_name(directory: Path) -> str:
    device = directory.stat().st_dev
    link = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}")
    return link.readlink().name if is_symlink(link) else ""


def _btrfs_name(directory: Path) -> str:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        return str(uuid.UUID(bytes=fcntl.ioctl(descriptor, _BTRFS_IOC_FS_INFO, bytes(_FS_INFO_BYTES))[_FSID]))
    except OSError:
        return ""  # it is another file system
    finally:
        os.close(descriptor)
