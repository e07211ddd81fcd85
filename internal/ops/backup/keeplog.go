package backup

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	keepEvery   = time.Minute // how often an archive tells the nodes that it still needs their logs, besides with each record
	keepAtOnce  = 64          // nodes that get a message at the same time
	keepTimeout = 5 * time.Second
)

// logKeeper tells the nodes which part of their logs an archive needs. If the archive cannot go on or is killed, they keep the log after its last
// record for a while, so that nothing is missing later. They also notice that it is late.
type logKeeper struct {
	cluster Cluster
	every   time.Duration

	mu      sync.Mutex // guards what follows
	archive string     // see KeepLogRequest
	m       *shardmap.Map
	record  *Record       // the last one of the archive; nil: none yet
	changed chan struct{} // has room for one
}

func newLogKeeper(cluster Cluster, every time.Duration) *logKeeper {
	return &logKeeper{cluster: cluster, every: every, changed: make(chan struct{}, 1)}
}

// is notes which archive it is.
func (k *logKeeper) is(archive string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.archive = archive
}

// has notes what the archive has stored.
func (k *logKeeper) has(r *Record, m *shardmap.Map) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.record, k.m = r, m
	select {
	case k.changed <- struct{}{}:
	default:
	}
}

// run tells the nodes until ctx ends.
func (k *logKeeper) run(ctx context.Context) {
	ticker := time.NewTicker(keepEvery)
	defer ticker.Stop()
	for {
		select {
		case <-k.changed:
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		k.mu.Lock()
		r, m, archive := k.record, k.m, k.archive
		k.mu.Unlock()
		if r == nil {
			continue
		}
		q := &flotillav1.KeepLogRequest{ClusterId: r.ClusterID, Archive: archive, Every: k.every.Milliseconds(), Cut: r.Cut,
			Frozen: r.Frozen, Exported: r.Exported}
		for _, g := range r.Groups {
			q.Logs = append(q.Logs, &flotillav1.StoredLog{Group: g.ID, Last: g.Last})
		}
		_ = tellNodes(ctx, k.cluster, m, q) // those that do not answer get the message again soon
	}
}

// tellNodes sends a request to all nodes, and returns an error if one does not answer. Those of release 0.2.0 keep no log for archives.
func tellNodes(ctx context.Context, cluster Cluster, m *shardmap.Map, q *flotillav1.KeepLogRequest) error {
	var all errgroup.Group
	all.SetLimit(keepAtOnce)
	for _, n := range m.Nodes {
		all.Go(func() error {
			if err := tellNode(ctx, cluster, n, q); err != nil && status.Code(err) != codes.Unimplemented {
				return fmt.Errorf("node %s: %w", n.Name, plain(err))
			}
			return nil
		})
	}
	return all.Wait()
}

func tellNode(ctx context.Context, cluster Cluster, n shardmap.Node, q *flotillav1.KeepLogRequest) error {
	ctx, cancel := context.WithTimeout(ctx, keepTimeout)
	defer cancel()
	conn, err := cluster.Conn(n.Addr)
	if err == nil {
		_, err = flotillav1.NewBackupClient(conn).KeepLog(ctx, q)
	}
	return err
}
