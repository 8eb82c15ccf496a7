"""What users do to the volumes and directories of a simulated host, without Gary."""

from gary.spec.host_data import EMPTY


def delete(host, key):
    """Delete a volume or directory. Return a function that restores a copy of it by hand."""
    contents, imprint = host.data.contents.pop(key, ()), host.files.own.pop(key, None)
    host.data.replaced[key] += 1

    def restore():
        host.data.contents[key] = contents
        if imprint is not None:
            host.files.own[key] = imprint

    return restore


def unmount(host, path):
    """Leave an empty mount point in the place of one of the host's ``disks``. Return a function that mounts it."""
    host.data.disks.remove(path)
    restore = delete(host, path)
    host.data.replaced[path] -= 1
    host.files.own[path] = EMPTY

    def mount():
        host.data.disks.add(path)
        restore()

    return mount
