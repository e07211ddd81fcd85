//go:build !linux

package processes

import "syscall"

// endsWithTest does nothing, because only Linux can tie a process to its parent.
func endsWithTest() *syscall.SysProcAttr { return nil }
