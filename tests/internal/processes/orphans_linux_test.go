package processes

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestChildrenEndWithAKilledTest runs itself in a second process, which starts a child in each possible way. It kills
// that process, so that no cleanup runs. The children must end too.
func TestChildrenEndWithAKilledTest(t *testing.T) {
	const parentEnv = "FLOTILLA_TEST_AS_PARENT"
	if os.Getenv(parentEnv) != "" {
		seconds := fmt.Sprint(2 * wait.Deadline.Seconds())
		process := Launch(t, "sleep", "child", seconds)
		redirectedProcess := LaunchTo(t, os.Stdin, "sleep", "child", seconds) // The standard input is the null device.
		command := StartCommand(t, "sleep", seconds)
		fmt.Println("children", process.Cmd.Process.Pid, redirectedProcess.Cmd.Process.Pid, command.cmd.Process.Pid)
		<-process.Exited
		return
	}
	t.Setenv(parentEnv, "1")
	parent := Launch(t, os.Args[0], "parent", "-test.run=^"+t.Name()+"$")
	parent.WaitLine("children", wait.Deadline)
	pids := strings.Fields(parent.Tail(1))[1:]
	parent.Kill()
	for i, function := range []string{"Launch", "LaunchTo", "StartCommand"} {
		wait.For(t, "the child of "+function+" ends", func() bool {
			// A process that has ended stays a zombie until its new parent waits for it.
			stat, err := os.ReadFile("/proc/" + pids[i] + "/stat")
			return err != nil || strings.Contains(string(stat), ") Z ")
		})
	}
}
