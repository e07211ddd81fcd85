// Flotilla runs a node or a whole development cluster, and has the commands that
// talk to them.
//
// These terms occur in many files:
//
//   - An order (report.Order) is an operator's request that changes the cluster, such as draining a node.
//   - A location is the directory or S3 prefix that holds backups. A record describes one backup there, or one
//     interval of an archive.
//   - An archive stores the cluster's writes at a location continuously, so that any point in time can be restored.
//   - A standby is a second cluster that applies an archive. A take-over makes it serve in place of its primary.
//   - A virtual etcd, or just "an etcd", is a key space inside Flotilla that etcd clients use like an etcd cluster.
//   - A concern is a problem or a warning about the cluster's health.
//   - A foresight (flotillav1.Foresight) is the result of a dry run: the shards, replicas and leaders that a change would move.
//
// In tests, the method Bootstrap starts the nodes and initializes the cluster.
package main

import (
	"context"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/logqueue"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/runcmd"
)

func main() {
	var (
		stdout, stderr io.Writer = os.Stdout, os.Stderr
		finish                   = func() {}
	)
	args := os.Args[1:]
	command := topCommand(args)
	if command == "start" {
		// People send this signal to reload a service. A service manager would take the exit for intended, and not restart it.
		signal.Ignore(syscall.SIGHUP)
	}
	if isServer(command) {
		relaxTimers() // This may start the program again, with os.Args.
		args = runcmd.HidePassword(args)
		signal.Ignore(syscall.SIGPIPE) // The reader of the log may go away.
		out := logqueue.Open(os.Stdout, os.Stderr)
		runcmd.CaptureLibraries(out.Stderr)
		stdout, stderr, finish = out.Stdout, out.Stderr, out.Finish
	}
	stopSignals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // Under nohup, SIGHUP must stay ignored.
		stopSignals = append(stopSignals, syscall.SIGHUP)
	}
	// The signals stay caught until the exit, so that a second one cannot cut the log short.
	ctx, _ := signal.NotifyContext(context.Background(), stopSignals...)
	code := run(ctx, args, os.Stdin, stdout, stderr)
	finish()
	os.Exit(exitStatus(code))
}

// topCommand returns the name of the command on a command line, such as "start". It returns "" for a subcommand.
func topCommand(args []string) string {
	root := newRootCommand()
	c, _, err := root.Find(args)
	if err != nil || c.Parent() != root {
		return ""
	}
	return c.Name()
}

// isServer reports whether a command runs nodes.
func isServer(command string) bool { return command == "start" || command == "dev" }
