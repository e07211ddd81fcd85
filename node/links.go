package node

import (
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/roundtrips"
	"github.com/flotilla-kv/flotilla/raft"
)

// links holds the round trips to other nodes, and what the planner has concluded from them.
type links struct {
	meter         roundtrips.Meter
	campaignsLast atomic.Bool
}

func (l *links) recordRoundTrip(peer raft.NodeID, roundTrip time.Duration) {
	l.meter.Record(time.Now(), peer, roundTrip)
}

// Links returns the figures for the node's reports and metrics.
func (n controllerHome) Links() *flotillav1.Links {
	s := n.transport.Stats()
	return n.links.meter.Report(time.Now(), s.BytesSent+s.SnapshotBytesSent+s.SnapshotBytesReceived)
}

// SetCampaignsLast sets whether the node lets faster nodes win elections.
func (n controllerHome) SetCampaignsLast(last bool) { n.links.campaignsLast.Store(last) }
