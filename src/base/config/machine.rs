//! The limits of the machine and the operating system that defaults depend on.

use std::path::Path;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

const SMALL_MACHINE_MAX: usize = 4 << 30;
/// cgroup v1 shows a missing limit as a number close to `i64::MAX`.
const V1_UNLIMITED_MIN: usize = 1 << 62;

/// `None` for a limit that is not known.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MachineLimits {
    /// The memory that this process can use.
    pub memory: Option<usize>,
    /// Files and connections that this process can have open.
    pub open_files: Option<usize>,
}

impl MachineLimits {
    /// The limits of this process. Raises the soft limit of open files to the hard limit.
    pub fn of_process() -> MachineLimits {
        MachineLimits { memory: memory(&|file| std::fs::read_to_string(file).ok()), open_files: raise_open_files() }
    }
}

fn raise_open_files() -> Option<usize> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    let raised = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    usize::try_from(if raised.is_ok() { hard } else { soft }).ok()
}

/// The memory that this process can use: the limit of its control group, but not more than the machine has. Without a
/// limit it is three quarters of a small machine, and `None` on one that has enough for the default sizes.
fn memory(read: &impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let machine = read(Path::new("/proc/meminfo"))?;
    let total = machine.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB"))?;
    let total = total.parse::<usize>().ok()? * 1024;
    match control_group_limit(read) {
        Some(limit) => Some(limit.min(total)),
        None => (total < SMALL_MACHINE_MAX).then_some(total / 4 * 3),
    }
}

/// The lowest memory limit of the process' control group and its ancestors. The memory controller is either in a
/// hierarchy of cgroup v1 or in that of v2.
fn control_group_limit(read: &impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    if let Some((mount, group)) = locate_group(&groups, &mounts, "cgroup", "memory") {
        let stat = read(&mount.join(group).join("memory.stat"))?;
        let limit = stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "))?;
        return limit.parse().ok().filter(|limit| *limit < V1_UNLIMITED_MIN);
    }
    let (mount, group) = locate_group(&groups, &mounts, "cgroup2", "")?;
    // Above `memory.high` a process is not killed, but nearly stopped.
    let files =
        group.ancestors().flat_map(|group| ["memory.max", "memory.high"].map(|name| mount.join(group).join(name)));
    files.filter_map(|file| read(&file)?.trim().parse().ok()).min()
}

/// Returns the mount point of a controller's hierarchy, and the path of the process' group below it. v2 has no name for
/// its controllers. The formats are described in cgroups(7) and proc_pid_mountinfo(5).
fn locate_group<'a>(
    groups: &'a str,
    mounts: &'a str,
    file_system: &str,
    controller: &str,
) -> Option<(&'a Path, &'a Path)> {
    let has_controller = |names: &str| names.split(',').any(|name| name == controller);
    let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, group) = groups.find(|(controllers, _)| has_controller(controllers))?;
    mounts.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, _, _, root, mount, .., "-", kind, _, options] = fields[..] else { return None };
        // In a container, the root of the mount is usually the group itself.
        let group = Path::new(group).strip_prefix(root).ok()?;
        (kind == file_system && (controller.is_empty() || has_controller(options))).then_some((Path::new(mount), group))
    })
}

/// The host for a listener on all addresses: that of IPv6 if its sockets also accept IPv4.
pub(super) fn wildcard_host() -> &'static str {
    // Only such a socket can bind a mapped address.
    let mapped = (std::net::Ipv4Addr::UNSPECIFIED.to_ipv6_mapped(), 0).into();
    if tokio::net::TcpSocket::new_v6().and_then(|socket| socket.bind(mapped)).is_ok() { "[::]" } else { "0.0.0.0" }
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str =
        "40 36 0:36 / /c/memory rw - cgroup cgroup rw,memory\n46 36 0:42 / /c/unified rw - cgroup2 cgroup2 rw";
    const V2: &str = "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n30 23 0:26 / /c rw shared:4 - cgroup2 cgroup2 rw,nsdelegate";

    fn memory_with(machine_gib: usize, groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<usize> {
        let machine = format!("MemTotal:  {} kB\n", machine_gib << 20);
        let proc = [("/proc/meminfo", &*machine), ("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)];
        memory(&|file| {
            proc.iter().chain(files).find(|(name, _)| Path::new(name) == file).map(|(_, text)| text.to_string())
        })
    }

    #[test]
    fn the_lowest_limit_of_nested_v2_groups_applies() {
        let files = [("/c/a/b/memory.max", "max\n"), ("/c/a/memory.max", "2000\n"), ("/c/a/d/memory.high", "1000\n")];
        assert_eq!(memory_with(8, "0::/a/b\n", V2, &files), Some(2000));
        assert_eq!(memory_with(8, "0::/a/d\n", V2, &files), Some(1000));
        assert_eq!(memory_with(8, "0::/other\n", V2, &files), None);
        assert_eq!(memory_with(8, "0::/\n", V2, &[("/c/memory.max", "3000\n")]), Some(3000));
    }

    #[test]
    fn the_limit_of_a_v1_group_is_found_on_a_host_and_in_a_container() {
        let groups = "5:cpu,cpuacct:/\n4:memory:/docker/1\n0::/\n";
        let limited = "cache 1\nhierarchical_memory_limit 4096\n";
        assert_eq!(memory_with(8, groups, V1, &[("/c/memory/docker/1/memory.stat", limited)]), Some(4096));
        let container = "40 36 0:36 /docker/1 /c/memory ro master:9 - cgroup cgroup rw,memory";
        assert_eq!(memory_with(8, groups, container, &[("/c/memory/memory.stat", limited)]), Some(4096));
        let unlimited = "hierarchical_memory_limit 9223372036854771712\n";
        assert_eq!(memory_with(8, groups, container, &[("/c/memory/memory.stat", unlimited)]), None);
    }

    #[test]
    fn a_small_machine_is_a_limit() {
        assert_eq!(memory_with(2, "0::/\n", V2, &[]), Some(1536 << 20));
        assert_eq!(memory_with(1, "0::/\n", V2, &[("/c/memory.max", "9999999999\n")]), Some(1 << 30));
    }

    #[test]
    fn the_soft_limit_of_open_files_is_raised() {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(MachineLimits::of_process().open_files, Some(hard as usize));
        assert_eq!(getrlimit(Resource::RLIMIT_NOFILE).unwrap().0, hard);
    }
}
