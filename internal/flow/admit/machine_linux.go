package admit

import "golang.org/x/sys/unix"

// machineBytes returns the size of the machine's memory, or zero if it is unknown.
func machineBytes() int64 {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 0
	}
	return int64(info.Totalram) * int64(info.Unit)
}
