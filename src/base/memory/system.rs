//! Memory that the system allows this process.

use std::{fs, io, path::Path};

use rustix::process::{Resource, getrlimit};

/// Returns the lowest limit of the cgroup, the process and the machine, in bytes.
pub(crate) fn limit_bytes() -> u64 {
    read_limit_bytes().unwrap_or_else(|_| getrlimit(Resource::Data).current.unwrap_or(u64::MAX))
}

/// Like [`limit_bytes`], but fails if a file cannot be read at the moment. That file could hold the lowest limit.
pub(crate) fn read_limit_bytes() -> io::Result<u64> {
    let cgroups = read(Path::new("/proc/self/cgroup"))?;
    let cgroup = cgroup_limit_bytes(Path::new("/sys/fs/cgroup"), &cgroups)?;
    let machine = total_bytes(&read(Path::new("/proc/meminfo"))?);
    Ok(cgroup.into_iter().chain(getrlimit(Resource::Data).current).chain(machine).min().unwrap_or(u64::MAX))
}

/// Returns the anonymous memory that the kernel has given to the process, in bytes.
pub(crate) fn anonymous_bytes() -> Option<u64> {
    field_bytes(&fs::read_to_string("/proc/self/status").ok()?, "RssAnon:")
}

/// Returns the text of a file, which is empty if this process has no such file.
fn read(path: &Path) -> io::Result<String> {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    match fs::read_to_string(path) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => Ok(String::new()),
        text => text,
    }
}

/// Returns the lowest memory limit of a process's cgroup and its ancestors. `cgroups` is the text of
/// `/proc/self/cgroup`. A container may have its own cgroup mounted as the root, so missing directories are skipped.
fn cgroup_limit_bytes(mount: &Path, cgroups: &str) -> io::Result<Option<u64>> {
    let path_for = |controller: &str| {
        let mut lines = cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let own = lines.find(|(controllers, _)| controllers.split(',').any(|name| name == controller));
        Path::new(own.map_or("", |(_, path)| path.trim_start_matches('/')))
    };
    // Version 2 has no directory for each controller. Without a limit, its files contain `max`. Above
    // `memory.high`, the kernel throttles the process until its requests time out.
    let versions = [("", "memory.max"), ("", "memory.high"), ("memory", "memory.limit_in_bytes")];
    let files = versions.into_iter().flat_map(|(controller, file)| {
        path_for(controller).ancestors().map(move |group| mount.join(controller).join(group).join(file))
    });
    let texts = files.map(|file| read(&file)).collect::<io::Result<Vec<String>>>()?;
    Ok(texts.iter().filter_map(|text| text.trim().parse().ok()).min())
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    field_bytes(meminfo, "MemTotal:")
}

fn field_bytes(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_lowest_limit_of_the_own_cgroup_and_its_ancestors() {
        let mount = tempfile::tempdir().expect("a directory");
        let limit = |cgroups| cgroup_limit_bytes(mount.path(), cgroups).expect("readable files");
        let write = |dir: &str, file: &str, text: &str| {
            fs::create_dir_all(mount.path().join(dir)).expect("a cgroup");
            fs::write(mount.path().join(dir).join(file), text).expect("a limit");
        };
        write("system.slice", "memory.max", "3000\n");
        write("system.slice/etcd.service", "memory.max", "2000\n");
        write("system.slice/other.service", "memory.max", "max\n");
        write("memory/a:b", "memory.limit_in_bytes", "1000\n");
        assert_eq!(limit("0::/system.slice/etcd.service\n"), Some(2000));
        assert_eq!(limit("0::/system.slice/other.service\n"), Some(3000));
        assert_eq!(limit("5:cpu:/x\n4:blkio,memory:/a:b\n0::/\n"), Some(1000));
        assert_eq!(limit("0::/user.slice\n"), None);
        write("", "memory.max", "500\n");
        assert_eq!([limit("0::/path/on/the/host\n"), limit("")], [Some(500); 2]);
        for (high, expected) in [("max\n", 500), ("400\n", 400), ("600\n", 500)] {
            write("system.slice", "memory.high", high);
            assert_eq!(limit("0::/system.slice/etcd.service\n"), Some(expected), "{high}");
        }
    }

    #[test]
    fn a_limit_that_cannot_be_read_does_not_count_as_none() {
        let mount = tempfile::tempdir().expect("a directory");
        fs::create_dir(mount.path().join("memory.max")).expect("an unreadable file");
        assert!(cgroup_limit_bytes(mount.path(), "0::/\n").is_err());
    }

    #[test]
    fn reads_the_memory_of_the_machine() {
        assert_eq!(total_bytes("MemTotal:       24684052 kB\nMemFree: 1 kB\n"), Some(24_684_052 * 1024));
        assert_eq!(total_bytes("MemFree: 1 kB\n"), None);
        assert!(limit_bytes() < u64::MAX);
    }
}
