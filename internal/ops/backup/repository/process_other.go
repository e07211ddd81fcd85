//go:build !linux

package repository

// processName names this process so that no other one ever has the same name. On this system there is no such name.
func processName() string { return "" }

// isGone reports whether the process of a name certainly has ended.
func isGone(string) bool { return false }
