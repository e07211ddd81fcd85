package processes

import "syscall"

// endsWithTest returns attributes that make the kernel kill a child process if the test is killed or times out.
func endsWithTest() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
