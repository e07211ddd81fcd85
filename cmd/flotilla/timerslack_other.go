//go:build !linux

package main

// relaxTimers does nothing, because only Linux lets a process set its timer slack.
func relaxTimers() {}
