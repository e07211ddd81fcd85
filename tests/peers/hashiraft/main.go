// Hashiraft is one node of a replicated map on hashicorp/raft, for the
// benchmark in the parent directory. It is a separate module, because
// hashicorp/raft 1.7 and Flotilla's memberlist need incompatible versions of
// go-metrics.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	dir := flag.String("dir", "", "")
	client := flag.String("client", "", "the address for clients")
	node := flag.String("node", "", "the address for other nodes")
	nodes := flag.String("nodes", "", "the -node addresses of all nodes, separated by commas")
	flag.Parse()
	if err := run(ctx, *dir, *client, *node, strings.Split(*nodes, ",")); err != nil {
		fmt.Fprintln(os.Stderr, "hashiraft:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, dir, clientAddr, raftAddr string, raftAddrs []string) error {
	r, err := startRaft(dir, raftAddr, raftAddrs)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", clientAddr)
	if err != nil {
		return err
	}
	go serve(listener, r)
	<-ctx.Done()
	listener.Close()
	return r.Shutdown().Error()
}

// startRaft starts a node with the library's defaults, except that concurrent
// proposals are batched. It would be slower without that.
func startRaft(dir, raftAddr string, raftAddrs []string) (*raft.Raft, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	// The default options sync each write.
	log, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(dir, "raft.db")})
	if err != nil {
		return nil, err
	}
	logCache, err := raft.NewLogCache(logCacheMax, log)
	if err != nil {
		return nil, err
	}
	snapshots, err := raft.NewFileSnapshotStore(dir, 1 /* retain */, io.Discard)
	if err != nil {
		return nil, err
	}
	transport, err := raft.NewTCPTransport(raftAddr, nil /* advertise */, 3 /* maxPool */, 10*time.Second, io.Discard)
	if err != nil {
		return nil, err
	}
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(raftAddr)
	config.BatchApplyCh = true
	config.Logger = hclog.NewNullLogger()
	r, err := raft.NewRaft(config, newStore(), logCache, log, snapshots, transport)
	if err != nil {
		return nil, err
	}
	var membership raft.Configuration
	for _, other := range raftAddrs {
		membership.Servers = append(membership.Servers, raft.Server{ID: raft.ServerID(other), Address: raft.ServerAddress(other)})
	}
	// All nodes bootstrap with the same members, so this node may already have
	// received them from another.
	if err := r.BootstrapCluster(membership).Error(); err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
		return nil, err
	}
	return r, nil
}

// logCacheMax is how many entries the leader can send without reading its disk.
// It exceeds the number of requests that the benchmark has in flight.
const logCacheMax = 1024
