package serve

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/logqueue"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// StopTimeout limits a graceful stop, which transfers leaderships, flushes and closes files.
const StopTimeout = 20 * time.Second

// failedStopTimeout limits the stop of a failed node. Such a node no longer responds, so the sooner it stops, the
// sooner clients turn to other nodes.
const failedStopTimeout = time.Second

// Options controls how a node stops and restarts.
type Options struct {
	// StopDelay is how long the node keeps serving after it was told to stop.
	StopDelay time.Duration
	// Rejoin makes a node that the cluster has removed delete its data and join as a new node.
	Rejoin bool
}

// Run runs one node until it fails or ctx ends.
func Run(ctx context.Context, out io.Writer, options node.Options, lifecycle Options) error {
	for {
		err := runOnce(ctx, out, options, lifecycle)
		if !errors.Is(err, errRejoin) {
			return err
		}
		fmt.Fprintln(out, "flotilla: the cluster has removed this node: deleting its data, and joining as a new node")
		if err := node.DeleteData(options.DataDir); err != nil {
			return err
		}
	}
}

// errRejoin means that the cluster has removed the node, and that it should join again.
var errRejoin = errors.New("the node was removed")

func runOnce(ctx context.Context, out io.Writer, options node.Options, lifecycle Options) error {
	n, err := node.Start(options)
	if err != nil {
		return err
	}
	CountDroppedLines(out, n)
	PrintAddresses(out, n)
	// The node counts as started once its ports are open. It may serve much later, because the first node of a
	// cluster waits for the others and for flotilla init.
	if err := notify("READY=1"); err != nil {
		options.Logger.Warn("could not tell the service manager that the node has started", "error", err)
	}
	readyCtx, cancelReady := context.WithCancel(ctx)
	reportDone := make(chan struct{})
	go func() {
		defer close(reportDone)
		reportReadiness(readyCtx, out, n)
	}()
	var failure error
	select {
	case <-ctx.Done():
		n.AnnounceStop()
		select {
		case <-time.After(lifecycle.StopDelay):
		case failure = <-n.Failed():
		}
	case failure = <-n.Failed():
	}
	cancelReady()
	<-reportDone
	failure = ProtectLastCopy(ctx, n, failure)
	if lifecycle.Rejoin && errors.Is(failure, shardctrler.ErrNodeRemoved) && n.IsRemoved(ctx) {
		// The node must have stopped completely before its data is deleted.
		if err := StopNode(n, StopTimeout, false /* handOver */); err != nil && !errors.Is(err, shardctrler.ErrNodeRemoved) {
			return fmt.Errorf("%w: %w", failure, err)
		}
		return errRejoin
	}
	_ = notify("STOPPING=1\nSTATUS=stopping") // This is only informational.
	if failure != nil {
		_ = StopNode(n, failedStopTimeout, false /* handOver */) // Any error here is a consequence of the failure.
		return failure
	}
	return StopNode(n, StopTimeout, true /* handOver */)
}

// ProtectLastCopy replaces the error of a removed node whose data may still be needed. The new error does not match
// ErrNodeRemoved, so Rejoin deletes nothing. Unlike the original error, it does not advise emptying the data directory.
func ProtectLastCopy(ctx context.Context, n *node.Node, failure error) error {
	if !errors.Is(failure, shardctrler.ErrNodeRemoved) {
		return failure
	}
	if err := n.CheckDataIsSpare(ctx); err != nil {
		return fmt.Errorf("this node was removed from the cluster, but keep its data directory, which may have the "+
			"last copy of some keys: %w. Start the missing nodes or recover the group, and then start this node again", err)
	}
	return failure
}

// reportReadiness prints what the node is waiting for, and finally that it is ready.
func reportReadiness(ctx context.Context, out io.Writer, n *node.Node) {
	err := n.WaitReady(ctx, func(waiting string) {
		fmt.Fprintf(out, "flotilla: waiting for %s\n", waiting)
		_ = notify("STATUS=waiting for " + waiting)
	})
	if err == nil {
		fmt.Fprintln(out, "flotilla: ready")
		_ = notify("STATUS=ready")
	}
}

// StopNode stops a node within the timeout. With handOver, it first transfers the node's leaderships, so that no
// request fails.
func StopNode(n *node.Node, timeout time.Duration, handOver bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if handOver {
		n.HandOver(ctx)
	}
	return n.Stop(ctx)
}

// PrintAddresses prints the name and the addresses of a node on one line.
func PrintAddresses(out io.Writer, n *node.Node) { fmt.Fprintln(out, AddressLine(n)) }

// AddressLine returns the line that PrintAddresses prints.
func AddressLine(n *node.Node) string {
	a := n.Addresses()
	line := fmt.Sprintf("%s: grpc %s  gossip %s  resp %s  http %s", a.Name, a.GRPC, a.Gossip, a.RESP, a.HTTP)
	if a.Etcd != "" {
		line += "  etcd " + a.Etcd
	}
	return line
}

// CountDroppedLines adds the number of lines that out has dropped to the node's metrics, if out is a logqueue
// writer.
func CountDroppedLines(out io.Writer, n *node.Node) {
	if dropped := logqueue.DroppedCounter(out); dropped != nil {
		n.CountDroppedLogLines(dropped)
	}
}
