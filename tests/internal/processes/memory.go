package processes

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Confine returns the start of a command line that runs a process in a new cgroup below that of the test, with a limit
// on its memory. It returns nothing if the machine does not allow that.
func Confine(t testing.TB, memoryBytes int64) []string {
	cgroups, _ := os.ReadFile("/proc/self/cgroup")
	_, ownCgroup, found := strings.Cut(string(cgroups), ":memory:")
	if !found || strings.HasPrefix(os.TempDir(), "/dev/shm") { // Files in memory would count against the limit.
		return nil
	}
	ownCgroup, _, _ = strings.Cut(ownCgroup, "\n")
	dir, err := os.MkdirTemp(filepath.Join("/sys/fs/cgroup/memory", ownCgroup), "flotilla")
	if err != nil {
		t.Logf("no cgroup, so only the resident memory is checked: %v", err)
		return nil
	}
	t.Cleanup(func() { os.Remove(dir) })
	if err := os.WriteFile(filepath.Join(dir, "memory.limit_in_bytes"), fmt.Append(nil, memoryBytes), 0); err != nil {
		t.Fatal(err)
	}
	return []string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, dir}
}

// Resident returns the resident memory of the process in bytes: its current size, and its peak since the start. Both
// are 0 if the process has ended, or the system is not Linux.
func (p *Process) Resident() (current, peak int64) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid))
	field := func(name string) (bytes int64) {
		_, rest, _ := strings.Cut(string(status), name)
		var kib int64
		fmt.Sscan(rest, &kib)
		return kib << 10
	}
	return field("VmRSS:"), field("VmHWM:")
}

// SocketBytes returns the bytes that are unread or unacknowledged in the TCP sockets of the process. Version 2 of
// cgroups charges them to the process, and the kernel's overhead too. It returns 0 if the system is not Linux.
func (p *Process) SocketBytes() (bytes int64) {
	dir := fmt.Sprintf("/proc/%d/", p.Cmd.Process.Pid)
	queued := make(map[string]int64)
	for _, table := range []string{"net/tcp", "net/tcp6"} {
		text, _ := os.ReadFile(dir + table)
		for line := range strings.Lines(string(text)) {
			const queuesColumn, inodeColumn = 4, 9
			var unacknowledged, unread int64
			if columns := strings.Fields(line); len(columns) > inodeColumn && columns[queuesColumn] != "00000000:00000000" {
				fmt.Sscanf(columns[queuesColumn], "%x:%x", &unacknowledged, &unread)
				queued["socket:["+columns[inodeColumn]+"]"] = unacknowledged + unread
			}
		}
	}
	files, _ := os.ReadDir(dir + "fd")
	for _, file := range files {
		target, _ := os.Readlink(dir + "fd/" + file.Name())
		bytes += queued[target]
	}
	return bytes
}
