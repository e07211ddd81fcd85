package shardctrler

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// Options of a Controller. All are required unless they say otherwise.
type Options struct {
	Registration topology.Registration // of this node; its RandomID must be durable already
	// Before and Floor are set if the config group was recovered on this node: the IDs of
	// the clusters that the node belonged to, and an ID above all replicas of the config
	// group at that time.
	Before []string
	Floor  raft.ReplicaID
	Home   Home
	Shards Shards
	Peers  Peers
	// Meet contacts the addresses to join once more, so that Peers knows the nodes there.
	// It returns the nodes that Peers cannot know, and the addresses where no node
	// answered. nil: there are no addresses to join.
	Meet func(context.Context) (others []Peer, silent []string)
	// Silent returns the addresses to join where no node has answered. nil: there are none to join.
	Silent func() []string
	Dial   Dialer
	// Alive reports whether a node responds. Only the leader of the config group calls it.
	Alive func(raft.NodeID) bool
	// Heard reports whether a node answers pings, here or at another node. Then its report is waited for longer. nil: none does.
	Heard func(raft.NodeID) bool
	// Ready reports whether the node serves everything it should, and otherwise what it
	// waits for. It is called for each node report.
	Ready func() (ready bool, waitingFor []string)
	// Warnings lists problems that will do harm unless they are solved. It is called for
	// each node report. nil: there are none.
	Warnings func() []string
	// Concerns is like Warnings, but says of which kind each one is, and whether it is a problem. It may be nil.
	Concerns func() []*flotillav1.Concern
	// Vitals returns a new measurement for each node report. It may be nil.
	Vitals func() *flotillav1.Vitals
	// Failures lists the latest failures of this node, the oldest first. A node that keeps failing is put
	// on probation. It is called for each node report, and may be nil.
	Failures func() []*flotillav1.NodeFailure
	// Checker looks for damage on this node. If it is nil, the controller starts no checks.
	Checker Checker
	// Disk returns the free and the whole size of the disk with the data, in bytes; 0, 0: unknown.
	// nil: likewise.
	Disk func() (free, total uint64)
	// Reserve returns how many bytes of a disk of that size are not for new data. nil: none.
	Reserve func(total uint64) uint64
	// Cores is how many the node may use; 0: one.
	Cores int
	// Millicores limits Cores for the planner, in thousandths of a core. Zero means no limit.
	Millicores int
	// Requests returns samples of what clients asked of this node, those that ended later than a
	// time in unix milliseconds. nil: there are none.
	Requests func(after int64) []*flotillav1.Requests
	// SlowRequests returns the last slow requests of this node's clients. nil: there are none.
	SlowRequests func() []*flotillav1.SlowRequest
	// LastMap is what SaveMap last stored; nil: nothing.
	LastMap []byte
	// SaveMap stores a map for the next start. nil: it is not stored.
	SaveMap func([]byte) error
	// Users gets the users of each new map. nil: the controller makes its own.
	Users  *access.Users
	Logger *slog.Logger
	// Levels are the feature levels of this node. nil: those of this build, and its files need
	// no preparation.
	Levels *protocol.Levels
}

// A call that this node refuses with one of these errors had no effect. The errors of the
// config group are in names.go.
var (
	ErrHeardOfCluster = errors.New("there is already a cluster, so none was created")
	ErrNoReplica      = errors.New("this node has no replica of the config group")
	ErrStopped        = errors.New("the controller has stopped")
)

// Controller is a node's part in the config group. It has the Cluster service, the
// node's copy of the shard map, its registration, and, while the node leads the config
// group, the reconciler. All methods are safe for concurrent use.
type Controller struct {
	started time.Time
	flotillav1.UnimplementedClusterServer

	options   Options
	logger    *slog.Logger
	maps      *MapSource
	saver     mapSaver
	changed   signal            // fires when peers, leaders or the identity have changed
	founding  chan struct{}     // has an element while a goroutine may change the identity
	candidacy lockedCandidacy   // to make a cluster
	proposals chan struct{}     // has an element for each pending proposal
	upgrading chan struct{}     // has an element while this node raises the feature level
	refusals  protocol.Refusals // of registrations, to log each once
	revisions revisions
	orders    orderQueue

	stop     context.CancelFunc
	ctx      context.Context // ends with Close
	running  sync.WaitGroup
	stopping atomic.Bool // BeginStop was called

	mu      sync.Mutex // guards all below
	id      Identity
	host    Host     // nil before there is an identity
	machine *Machine // of the latest local replica of the config group
	// unconfirmed is machine while the config group does not say that it is up to date; see confirm.
	unconfirmed *Machine
	refusal     string         // why registration is refused, "" if it is not
	waits       []string       // what the reconciler's operations wait for
	awaited     []raft.NodeID  // see setAwaited
	notes       topology.Notes // of the reconciler's last plan
	hints       map[raft.GroupID]raft.NodeID
	seen        *flotillav1.ClusterStatus // see LastSeen
	oversight   *flotillav1.Oversight
	progress    publishedProgress
}

// proposalsMax limits the pending proposals of this node. Further callers wait.
const proposalsMax = 256

// New returns a controller, which does nothing before Attach or Start.
func New(options Options) *Controller {
	options.Logger = cmp.Or(options.Logger, slog.New(slog.DiscardHandler))
	if options.Levels == nil {
		ours := protocol.Ours()
		options.Levels = protocol.NewLevels(ours.Current, ours.Oldest, func(uint32) error { return nil })
	}
	c := &Controller{options: options, logger: options.Logger, founding: make(chan struct{}, 1), upgrading: make(chan struct{}, 1),
		proposals: make(chan struct{}, proposalsMax), hints: make(map[raft.GroupID]raft.NodeID)}
	c.started = time.Now()
	c.candidacy.self = options.Registration.RandomID
	c.ctx, c.stop = context.WithCancel(context.Background())
	c.saver.save, c.saver.logger = options.SaveMap, options.Logger
	c.maps = newMapSource(c, options.Logger)
	c.maps.users = cmp.Or(options.Users, c.maps.users)
	if last, err := DecodeMap(options.LastMap); err == nil {
		c.maps.users.Follow(last) // even if the cluster has a new ID after a recovery
	}
	return c
}

// Attach sets the identity of the node and the host of its replicas. A node that has an
// identity when it starts calls it before Start. For other nodes the controller calls
// it, with what Home returned.
func (c *Controller) Attach(id Identity, host Host) {
	c.mu.Lock()
	c.id, c.host = id, host
	c.mu.Unlock()
	c.maps.setCluster(id.ClusterID)
	if last, err := DecodeMap(c.options.LastMap); err == nil {
		c.maps.offer(last)
	} else if len(c.options.LastMap) > 0 {
		c.logger.Warn("stored shard map is unreadable and ignored", "error", err)
	}
	c.changed.fire()
}

// Start begins to register, to follow the map and to reconcile.
func (c *Controller) Start() {
	loops := []func(context.Context){c.register, c.maps.run, c.saveMaps, c.confirm, c.followUsers, c.reconcile, c.compareInBackground}
	for _, run := range loops {
		c.running.Go(func() { run(c.ctx) })
	}
}

func (c *Controller) saveMaps(ctx context.Context) { c.saver.run(ctx, c.maps) }

// BeginStop must be called before the node hands over its leaderships. From then on the
// node no longer reconciles, and reports that it is stopping, so that it gets no
// leadership back.
func (c *Controller) BeginStop() {
	c.stopping.Store(true)
	c.changed.fire()
}

// Close stops everything that Start began, ends the watches, and waits for both.
func (c *Controller) Close() {
	c.stop()
	c.running.Wait()
}

// Maps returns the source of the shard map.
func (c *Controller) Maps() *MapSource { return c.maps }

// WaitingFor lists what the node needs before it has an identity and a map.
func (c *Controller) WaitingFor() []string {
	c.mu.Lock()
	id, refusal := c.id, c.refusal
	c.mu.Unlock()
	switch {
	case refusal != "":
		return []string{"registration, which is refused: " + refusal}
	case id.Node == 0 && len(c.peerAddrs()) == 0:
		return []string{"init"}
	case id.Node == 0:
		return []string{"registration"}
	case c.maps.Current() == nil:
		return []string{"the shard map"}
	}
	return nil
}
