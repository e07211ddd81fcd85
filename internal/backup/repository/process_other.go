//go:build !linux

package repository

// processName returns "", because unique process names are implemented only on Linux.
func processName() string { return "" }

// isGone returns false, because it cannot tell on this system whether a process has exited.
func isGone(string) bool { return false }
