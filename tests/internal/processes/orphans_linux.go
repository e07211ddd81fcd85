package processes

import "syscall"

// endsWithTest makes the kernel kill a process if the test is killed or times out.
func endsWithTest() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
