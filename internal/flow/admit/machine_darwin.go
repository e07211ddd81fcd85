package admit

import "golang.org/x/sys/unix"

// machineBytes returns the size of the machine's memory, or zero if it is unknown.
func machineBytes() int64 {
	bytes, err := unix.SysctlUint64("hw.memsize")
	if err != nil {
		return 0
	}
	return int64(bytes)
}
