// Flotilla runs a node or a whole development cluster, and has the commands that
// talk to them.
package main

import (
	"context"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/flotilla-kv/flotilla/internal/ops/logqueue"
)

func main() {
	var (
		stdout, stderr io.Writer = os.Stdout, os.Stderr
		finish                   = func() {}
	)
	if isServer(os.Args[1:]) {
		relaxTimers()
		signal.Ignore(syscall.SIGPIPE) // The reader of the log may go away.
		out := logqueue.Open(os.Stdout, os.Stderr)
		captureLibraries(out.Stderr)
		stdout, stderr, finish = out.Stdout, out.Stderr, out.Finish
	}
	ends := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores SIGHUP.
		ends = append(ends, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), ends...)
	code := run(ctx, os.Args[1:], os.Stdin, stdout, stderr)
	stop()
	finish()
	os.Exit(exitStatus(code))
}
