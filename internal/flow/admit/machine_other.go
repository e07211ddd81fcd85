//go:build !linux && !darwin

package admit

// machineBytes returns zero, because the size of the machine's memory is unknown.
func machineBytes() int64 { return 0 }
