package transport

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
)

// Identity says who this node is. It is not in Options, because a node learns it only when it
// registers.
type Identity struct {
	ClusterID string
	Self      raft.NodeID
	// Boot is different for each start of the node. A peer that hears a new boot number considers
	// the old process dead. While it still hears the old process, it refuses the new one.
	Boot uint64
}

func (id Identity) check() error {
	if id.ClusterID == "" || id.Self == 0 || id.Boot == 0 {
		return errors.New("transport: cluster id, node id and boot number are required")
	}
	if len(id.ClusterID) > clusterIDBytesMax {
		return errors.New("transport: cluster id too long")
	}
	return nil
}

// clusterIDBytesMax limits the length of a cluster id.
const clusterIDBytesMax = 256

// Options configures a Transport. All fields are optional.
type Options struct {
	// Logger defaults to slog.Default.
	Logger *slog.Logger
	// Clock defaults to time.Now. Liveness uses its monotonic reading.
	Clock func() time.Time
	// Wall returns the time that is sent to peers, in Unix milliseconds. The default is the wall time of Clock.
	Wall func() int64
	// Credentials secures outgoing connections. The default is plain text.
	Credentials credentials.TransportCredentials
	// DialOptions are further gRPC options for outgoing connections, such as interceptors.
	DialOptions []grpc.DialOption
	// Dial defaults to TCP. Tests replace it to inject network faults.
	Dial   dialFunc
	Limits Limits
	Timing Timing
	// OnTwin, if set, is called when a peer has refused this process for TwinAfter because it is connected to a twin:
	// another process with the same node id, running on the same data or a copy of it. This process must then stop,
	// because both would vote as the same replicas. OnTwin may be called more than once.
	OnTwin func(error)
	// Admit, if set, is called before each incoming stream, batch and ping is accepted. An error ends the stream, and
	// the peer retries soon. Admit must return quickly.
	Admit func(node raft.NodeID, boot uint64) error
	// ReuseChunks makes a chunk of an incoming snapshot valid only until the handler asks for the next chunk or
	// returns. Set it if the handler keeps no chunks: it saves an allocation for each.
	ReuseChunks bool
	// OnRoundTrip, if set, receives the round-trip time of each ping that a peer confirms. It must not block.
	OnRoundTrip func(peer raft.NodeID, roundTrip time.Duration)

	nodeOptions
	// allQueues enforces Limits.AllQueuesBytes. withDefaults sets it.
	allQueues *allQueues
}

// Limits bounds the resources of the transport. A zero field selects the default.
type Limits struct {
	// QueueMessages and QueueBytes limit the queue of messages to one peer. When
	// it is full, the oldest messages are dropped. The defaults are 65,536 and 32
	// MiB. That is enough for an election in every group of a node, and for more
	// entries than a busy leader may have in flight. Large entries have a second
	// queue with the same limits.
	QueueMessages int
	QueueBytes    int
	// AllQueuesBytes limits the queues to all peers together. Beyond it, a queue that has more than an equal share
	// drops its oldest messages. Each queue can always hold one message. By default there is no such limit.
	AllQueuesBytes int
	// BatchBytes is the size at which a batch is full. Default 1 MiB.
	BatchBytes int
	// SnapshotSendsMax and SnapshotReceivesMax limit the snapshots in progress. Default 2 each. A
	// further send waits, a further receive is refused (ErrSnapshotBusy).
	SnapshotSendsMax    int
	SnapshotReceivesMax int
	// SnapshotBytesPerSecond limits all outgoing snapshots together. Default 256 MiB; negative
	// means no limit. Lower it if snapshots slow down clients.
	SnapshotBytesPerSecond int
	// SnapshotWindow fixes how many chunks may be sent but not acknowledged. By default the window follows the link: it has
	// at least 4 chunks, and grows up to 8 MiB while all snapshots together hold less than a quarter of AllQueuesBytes.
	SnapshotWindow int
}

// Timing holds the intervals and timeouts of the transport. A zero field selects the default.
type Timing struct {
	// PingInterval is the time between two pings to a peer. Default 100 ms.
	PingInterval time.Duration
	// SuspectAfter is how long a silent peer still counts as up, unless it or this node was late
	// recently; see Transport.Lateness. Default 500 ms, the shortest election timeout.
	SuspectAfter time.Duration
	// ConnectTimeout limits one attempt to connect, excluding the handshake. Default 2 s.
	ConnectTimeout time.Duration
	// RefusedPause is the pause before retrying a peer that has refused this node. Default 1 s.
	RefusedPause time.Duration
	// TwinAfter is how long a peer must have refused this process as a duplicate
	// before Options.OnTwin is called. Default 1 s.
	TwinAfter time.Duration
	// SnapshotGrace is the time within which an interrupted snapshot can be
	// resumed. Default 10 s. For a long-running transfer, the time is a tenth of
	// the transfer's age if that is more, up to ten minutes.
	SnapshotGrace time.Duration
}

// Sizes on the wire.
const (
	// ReceiveBytesMax is the largest gRPC message that a node accepts. ServerOptions sets it.
	ReceiveBytesMax = limits.ReceiveBytesMax
	// messageBytesMax is the size of the largest Raft message that is sent. A
	// larger message is dropped and counted, because no peer could receive it.
	messageBytesMax = limits.MessageBytesMax - 1<<20
	// SnapshotChunkBytesMax is the largest chunk of a snapshot.
	SnapshotChunkBytesMax = 4 << 20
	// batchMessagesMax limits the messages in a batch, so that the inboxes of the receiver's
	// workers fill in small steps.
	batchMessagesMax = 4096
)

// gRPC's reconnect backoff and keepalive.
const (
	backoffBase       = 20 * time.Millisecond
	backoffMultiplier = 1.3
	backoffMax        = 500 * time.Millisecond
	keepaliveTime     = 10 * time.Second
	keepaliveTimeout  = 5 * time.Second
	keepaliveMinTime  = 5 * time.Second
	// idleTime is how long a connection without streams stays open.
	idleTime = 30 * time.Second
)

func (o Options) withDefaults() Options {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	if o.Levels == nil {
		ours := protocol.OwnRange()
		o.Levels = protocol.NewLevels(ours.Current, ours.Oldest, func(uint32) error { return nil })
	}
	if o.Clock == nil {
		o.Clock = time.Now
	}
	if o.Wall == nil {
		clock := o.Clock
		o.Wall = func() int64 { return clock().UnixMilli() }
	}
	o.Credentials = cmp.Or(o.Credentials, insecure.NewCredentials())
	if o.Dial == nil {
		var dialer net.Dialer
		o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return dialer.DialContext(ctx, "tcp", addr)
		}
	}
	if o.OnTwin == nil {
		o.OnTwin = func(error) {}
	}
	o.Limits = o.Limits.withDefaults()
	if o.Limits.AllQueuesBytes > 0 {
		o.allQueues = &allQueues{bytesMax: int64(o.Limits.AllQueuesBytes)}
	}
	o.Timing = o.Timing.withDefaults()
	return o
}

func (l Limits) withDefaults() Limits {
	l.QueueMessages = cmp.Or(l.QueueMessages, 1<<16)
	l.QueueBytes = cmp.Or(l.QueueBytes, 32<<20)
	l.BatchBytes = cmp.Or(l.BatchBytes, 1<<20)
	l.SnapshotSendsMax = cmp.Or(l.SnapshotSendsMax, 2)
	l.SnapshotReceivesMax = cmp.Or(l.SnapshotReceivesMax, 2)
	l.SnapshotBytesPerSecond = cmp.Or(l.SnapshotBytesPerSecond, 256<<20)
	return l
}

func (l Limits) check() error {
	for _, n := range []int{l.QueueMessages, l.QueueBytes, l.AllQueuesBytes, l.BatchBytes, l.SnapshotSendsMax, l.SnapshotReceivesMax, l.SnapshotWindow} {
		if n < 0 {
			return errors.New("transport: a limit is negative")
		}
	}
	if l.BatchBytes > messageBytesMax {
		return errors.New("transport: BatchBytes is larger than the largest message that a peer accepts")
	}
	return nil
}

func (t Timing) withDefaults() Timing {
	t.PingInterval = cmp.Or(t.PingInterval, 100*time.Millisecond)
	t.SuspectAfter = cmp.Or(t.SuspectAfter, 500*time.Millisecond)
	t.ConnectTimeout = cmp.Or(t.ConnectTimeout, 2*time.Second)
	t.RefusedPause = cmp.Or(t.RefusedPause, time.Second)
	t.TwinAfter = cmp.Or(t.TwinAfter, time.Second)
	t.SnapshotGrace = cmp.Or(t.SnapshotGrace, 10*time.Second)
	return t
}

// snapshotGraceMax limits how long an interrupted snapshot occupies a transfer slot on both nodes.
const snapshotGraceMax = 10 * time.Minute

// graceAfter returns the time within which an interrupted transfer of the given age can be resumed. An older transfer
// gets longer, because more work would be lost.
func (t Timing) graceAfter(age time.Duration) time.Duration {
	return max(t.SnapshotGrace, min(age/10, snapshotGraceMax))
}

func (t Timing) check() error {
	for _, d := range []time.Duration{t.PingInterval, t.SuspectAfter, t.ConnectTimeout, t.RefusedPause, t.TwinAfter, t.SnapshotGrace} {
		if d < 0 {
			return errors.New("transport: a duration is negative")
		}
	}
	if t.SuspectAfter < 2*t.PingInterval {
		return errors.New("transport: SuspectAfter must be at least twice PingInterval, so that one lost ping does not count as a dead peer")
	}
	return nil
}

// streamsMax limits the streams and calls on one connection, because each may
// buffer a whole flow-control window of data.
const streamsMax = 1024

// ServerOptions returns the options that the node's gRPC server needs for this transport. They
// allow messages of up to ReceiveBytesMax, and keepalives from peers.
func ServerOptions() []grpc.ServerOption {
	return append(wire.ServerOptions(),
		grpc.MaxRecvMsgSize(ReceiveBytesMax),
		grpc.MaxConcurrentStreams(streamsMax),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: keepaliveMinTime, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: keepaliveTime, Timeout: keepaliveTimeout}),
	)
}
