package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// stopTimeout bounds a graceful stop: handing leaderships over, flushing and closing.
const stopTimeout = 20 * time.Second

// failedStopTimeout bounds the stop of a node that has failed. Its requests get no answer
// any more, so the sooner it stops, the sooner clients turn to other nodes.
const failedStopTimeout = time.Second

// serving is how a node runs as a process.
type serving struct {
	stopDelay time.Duration // between the signal to stop and the end of service
	rejoin    bool          // as a new node, if the cluster has removed this one
}

// serve runs one node until it fails or gets a signal to stop.
func serve(ctx context.Context, out io.Writer, options node.Options, how serving) error {
	for {
		err := serveOnce(ctx, out, options, how)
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

func serveOnce(ctx context.Context, out io.Writer, options node.Options, how serving) error {
	n, err := node.Start(options)
	if err != nil {
		return err
	}
	countDroppedLines(out, n)
	printAddresses(out, n)
	// A node counts as started when its ports are open. It may serve much later: the first
	// of a cluster waits for the others and for flotilla init.
	if err := notify("READY=1"); err != nil {
		options.Logger.Warn("could not tell the service manager that the node has started", "error", err)
	}
	readyCtx, cancelReady := context.WithCancel(ctx)
	announced := make(chan struct{})
	go func() {
		defer close(announced)
		announce(readyCtx, out, n)
	}()
	var failure error
	select {
	case <-ctx.Done():
		n.AnnounceStop()
		select {
		case <-time.After(how.stopDelay):
		case failure = <-n.Failed():
		}
	case failure = <-n.Failed():
	}
	cancelReady()
	<-announced
	failure = protectLastCopy(ctx, n, failure)
	if how.rejoin && errors.Is(failure, shardctrler.ErrNodeRemoved) && n.IsRemoved(ctx) {
		// The data must not be deleted before all of the node has stopped.
		if err := stopNode(n, stopTimeout, false); err != nil && !errors.Is(err, shardctrler.ErrNodeRemoved) {
			return fmt.Errorf("%w: %w", failure, err)
		}
		return errRejoin
	}
	_ = notify("STOPPING=1\nSTATUS=stopping") // it only informs
	if failure != nil {
		_ = stopNode(n, failedStopTimeout, false) // an error here is only a consequence of failure
		return failure
	}
	return stopNode(n, stopTimeout, true)
}

// protectLastCopy replaces the failure of a removed node whose data may still be needed. The new error does not match
// ErrNodeRemoved, so --rejoin deletes nothing, and it does not advise emptying the data dir.
func protectLastCopy(ctx context.Context, n *node.Node, failure error) error {
	if !errors.Is(failure, shardctrler.ErrNodeRemoved) {
		return failure
	}
	if err := n.CheckDataIsSpare(ctx); err != nil {
		return fmt.Errorf("this node was removed from the cluster, but keep its data directory, which may have the "+
			"last copy of some keys: %w. Start the missing nodes or recover the group, and then start this node again", err)
	}
	return failure
}

// announce prints what the node waits for until it is ready.
func announce(ctx context.Context, out io.Writer, n *node.Node) {
	err := n.WaitReady(ctx, func(waiting string) {
		fmt.Fprintf(out, "flotilla: waiting for %s\n", waiting)
		_ = notify("STATUS=waiting for " + waiting)
	})
	if err == nil {
		fmt.Fprintln(out, "flotilla: ready")
		_ = notify("STATUS=ready")
	}
}

// stopNode stops a node. With handOver its leaderships go to other nodes first, so that no
// request fails.
func stopNode(n *node.Node, within time.Duration, handOver bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	if handOver {
		n.HandOver(ctx)
	}
	return n.Stop(ctx)
}

func printAddresses(out io.Writer, n *node.Node) {
	a := n.Addresses()
	line := fmt.Sprintf("%s: grpc %s  gossip %s  resp %s  http %s", a.Name, a.GRPC, a.Gossip, a.RESP, a.HTTP)
	if a.Etcd != "" {
		line += "  etcd " + a.Etcd
	}
	fmt.Fprintln(out, line)
}

// countDroppedLines adds the number of output lines that were dropped to the node's
// metrics.
func countDroppedLines(out io.Writer, n *node.Node) {
	if s, ok := out.(stream); ok {
		n.CountDroppedLogLines(s.outlet.dropped.Load)
	}
}
