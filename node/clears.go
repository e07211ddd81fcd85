package node

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearwire"
	"github.com/flotilla-kv/flotilla/node/internal/clock"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// newClearRecorder returns the recorder of the node's clears.
func (n *Node) newClearRecorder() *clearlog.Recorder {
	clusterTime := clock.NewClusterTime(n.clusterClock)
	return clearlog.NewRecorder(clearlog.Options{
		Clock:       func() int64 { return clearlog.ClockOf(clusterTime.At(time.Now()), n.clock.Now()) },
		ShareMoment: n.servers.pool.ShareMoment,
		Report: func(ctx context.Context, all []clears.Clear) error {
			_, err := shardctrler.NewClearsServer(n.ctrl).RecordClears(ctx, clearwire.Encode(all))
			return err
		},
		Logger: n.logger,
	})
}
