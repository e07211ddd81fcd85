package shardctrler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// Registration is what a node tells the config group about itself.
type Registration = topology.Registration

// Options configure a Controller. A field is required unless its comment says otherwise.
type Options struct {
	// Registration describes this node. Its RandomID must already be durable.
	Registration Registration
	// The fields Before and Floor are set if the config group was recovered on this node. A recovery gives the
	// cluster a new ID, and Before lists the IDs that it had earlier. Floor is higher than every replica ID of the
	// config group at that time.
	Before []string
	Floor  raft.ReplicaID
	Home   Home
	Shards Shards
	Peers  Peers
	// The function Meet contacts the addresses of the flag --join again, so that Options.Peers learns of the nodes
	// there. It returns the nodes that it found but that Options.Peers does not list, and the addresses at which no
	// node responded. It is nil if there are no join addresses.
	Meet func(context.Context) (others []Peer, silent []string)
	// The function Silent returns the join addresses at which no node has responded. It is nil if there are no join
	// addresses.
	Silent func() []string
	// Joining explains why a node without a cluster joins none. The result obstacle says what keeps it from the clusters
	// that its settings lead to, and ignored names other clusters that have contacted it. Both may be empty, and the
	// function may be nil.
	Joining func() (obstacle, ignored string)
	// ClusterName is the name that the node's cluster must have, if it has one. It only applies until the node has an
	// identity, and may be empty.
	ClusterName string
	Dial        Dialer
	// Alive reports whether a node responds. Only the leader of the config group calls it.
	Alive func(raft.NodeID) bool
	// The function Heard reports whether a node responds to the pings of this or any other node. The controller waits
	// longer for the report of such a node. It may be nil.
	Heard func(raft.NodeID) bool
	// Concerns lists problems that will do harm unless they are solved. It is called for each node report. It may be nil.
	Concerns func() []*flotillav1.Concern
	// Vitals measures the node's use of CPU and memory, and similar figures. It is called for each node report. It may
	// be nil.
	Vitals func() *flotillav1.Vitals
	// Pacer holds the node's budget for background work. It may be nil.
	Pacer *pace.Pacer
	// IsRateLimited, if set, reports whether the node's copies have waited for the setting copy-rate in the last seconds.
	IsRateLimited func() bool
	// Failures lists the latest failures of this node, the oldest first. A node that keeps failing is put
	// on probation. It is called for each node report, and may be nil.
	Failures func() []*flotillav1.NodeFailure
	// StopCauses, if set, returns why other nodes have stopped by themselves, by their IDs.
	StopCauses func() map[uint64]flotillav1.StopCause
	// Checker looks for damage on this node. If it is nil, the controller starts no checks.
	Checker Checker
	// Disk returns the free and total bytes of the data disk, or zeros if they are unknown. It may be nil.
	Disk func() (free, total uint64)
	// Reserve returns how many bytes new data must leave free on a disk of the given size. It may be nil.
	Reserve func(total uint64) uint64
	// Cores is the number of CPU cores that the node may use. Zero means one.
	Cores int
	// Millicores limits Cores for the planner, in thousandths of a core. Zero means no limit.
	Millicores int
	// CPU returns the present values of Cores and Millicores, if these can change. It may be nil.
	CPU func() (cores, millicores int)
	// Requests returns the samples of client requests that ended after the given time, in Unix milliseconds. It may
	// be nil.
	Requests func(after int64) []*flotillav1.Requests
	// SlowRequests returns the last slow requests of this node's clients. It may be nil.
	SlowRequests func() []*flotillav1.SlowRequest
	// LastMap is the map that SaveMap stored last, or nil.
	LastMap []byte
	// SaveMap stores a map for the next start. It may be nil.
	SaveMap func([]byte) error
	// Users is the node's table of users, which the controller updates from each new map. If it is nil, the controller
	// creates a table itself.
	Users *access.Users
	// OnUsersRecovered is called at the first start after a recovery of the config group, once that group has the users of
	// LastMap or newer ones. It may be nil.
	OnUsersRecovered func()
	// CertificateNames returns the common names of the node's certificates, and none without TLS. It may be nil.
	CertificateNames func() []string
	// ClientsWithoutUser returns the node's recent clients that feature level 9 may refuse. It may be nil.
	ClientsWithoutUser func() []*flotillav1.SeenClient
	// Logger may be nil, which discards the log messages.
	Logger *slog.Logger
	// Levels are the feature levels of this node. If it is nil, the controller uses the levels of this build and does
	// not mark the node's files when the level rises.
	Levels *protocol.Levels
}

// A call that fails with one of these errors had no effect.
var (
	// ErrNodeRemoved refuses a node that an operator has removed from the cluster.
	ErrNodeRemoved = topology.ErrNodeRemoved

	errHeardOfCluster = errors.New("there is already a cluster, so none was created")
	errNoReplica      = errors.New("this node has no replica of the config group")
	errStopped        = errors.New("the controller has stopped")
)

// Controller runs on every node. It serves the Cluster service, keeps the node's copy of the shard map, and
// registers the node. While the node leads the config group, it also runs the reconciler. All methods are safe for
// concurrent use.
type Controller struct {
	started time.Time
	flotillav1.UnimplementedClusterServer

	options Options
	logger  *slog.Logger
	maps    *MapSource
	saver   mapSaver
	// changed fires when the peers, the leaders or the identity change.
	changed wakeup.Broadcast
	// identitySem is a semaphore that a goroutine holds while it may change the identity.
	identitySem chan struct{}
	// candidacy is this node's attempt to create a cluster.
	candidacy lockedCandidacy
	// registration says why this node is not registered, and applicants which other nodes wait for their names.
	registration registrationState
	applicants   applicants
	// proposalSem is a semaphore that limits the pending proposals.
	proposalSem chan struct{}
	// upgradeSem is a semaphore that is held while this node raises the feature level.
	upgradeSem chan struct{}
	// loggedRefusals remembers refused registrations, so that each is logged only once.
	loggedRefusals protocol.Refusals
	revisions      revisionTracker
	orders         orderQueue
	// oldDataWait says what the node waits for before it opens old data. It is nil otherwise.
	oldDataWait atomic.Pointer[string]
	// lastTurn is nil unless this node runs the reconciler, and that has made a turn.
	lastTurn atomic.Pointer[publishedTurn]
	// idleGoals lets this node continue the watch for stalls if it becomes the leader of the config group. It may be nil.
	idleGoals atomic.Pointer[receivedGoals]

	stop context.CancelFunc
	// ctx is cancelled by Close.
	ctx     context.Context
	running sync.WaitGroup
	// stopping is set by BeginStop.
	stopping atomic.Bool

	// mu guards the fields below.
	mu sync.Mutex
	id Identity
	// host is nil until the node has an identity, and while it waits to open old data.
	host Host
	// machine is the state machine of the latest local replica of the config group.
	machine *Machine
	// unconfirmed equals machine while read barriers on the config group time out; see confirmReplica. The node then
	// does not take its map from that state machine.
	unconfirmed *Machine
	// waits describes what the reconciler's operations are waiting for.
	waits []*flotillav1.Wait
	// awaitedNodes lists the nodes whose first report the planner is waiting for.
	awaitedNodes []raft.NodeID
	// notes are the warnings and advice of the reconciler's last plan.
	notes planner.Notes
	// leaderHints holds the last known leader of each group.
	leaderHints map[raft.GroupID]raft.NodeID
	// lastStatus is the status that LastSeen returns.
	lastStatus *flotillav1.ClusterStatus
	// oversight lists the stuck operations and moves, and the drained nodes, as of the reconciler's last turn.
	oversight *flotillav1.Oversight
	// progress is the last measured progress of copies.
	progress publishedProgress
}

// proposalsMax limits the pending proposals of this node. Further callers wait.
const proposalsMax = 256

// New returns a controller, which does nothing before Attach or Start.
func New(options Options) *Controller {
	options.Logger = cmp.Or(options.Logger, slog.New(slog.DiscardHandler))
	if options.Levels == nil {
		buildLevels := protocol.OwnRange()
		options.Levels = protocol.NewLevels(buildLevels.Current, max(protocol.Serving, buildLevels.Oldest), func(uint32) error { return nil })
	}
	if options.Joining == nil {
		options.Joining = func() (obstacle, ignored string) { return "", "" }
	}
	if options.CertificateNames == nil {
		options.CertificateNames = func() []string { return nil }
	}
	c := &Controller{options: options, logger: options.Logger, identitySem: make(chan struct{}, 1), upgradeSem: make(chan struct{}, 1),
		proposalSem: make(chan struct{}, proposalsMax), leaderHints: make(map[raft.GroupID]raft.NodeID)}
	c.started = time.Now()
	c.candidacy.ownID = options.Registration.RandomID
	c.ctx, c.stop = context.WithCancel(context.Background())
	c.saver.save, c.saver.logger = options.SaveMap, options.Logger
	c.maps = newMapSource(c, options.Logger)
	c.maps.users = cmp.Or(options.Users, c.maps.users)
	if lastMap, err := DecodeMap(options.LastMap); err == nil {
		// The stored users apply even if a recovery has given the cluster a new ID.
		c.maps.users.Follow(lastMap)
		c.maps.earlierUsers = earlierUsersOf(lastMap)
	}
	return c
}

// Attach sets the node's identity and the host of its replicas. A node that starts with an identity must call it
// before Start. Otherwise the controller calls it later, with the host that Home returns.
func (c *Controller) Attach(id Identity, host Host) {
	c.mu.Lock()
	c.id, c.host = id, host
	c.mu.Unlock()
	c.maps.setCluster(id.ClusterID)
	if lastMap, err := DecodeMap(c.options.LastMap); err == nil {
		c.maps.offer(lastMap)
	} else if len(c.options.LastMap) > 0 {
		c.logger.Warn("stored shard map is unreadable and ignored", "error", err)
	}
	c.changed.Fire()
}

// Start starts the background work: registering the node, following the map, and reconciling.
func (c *Controller) Start() {
	loops := []func(context.Context){c.register, c.reclaimName, CertificatesOf(c).keepRegistered, c.maps.run, c.saveMaps, c.confirmReplica, c.followUsers, c.reconcile, c.compareInBackground, oldData{c}.yieldGroups}
	for _, run := range loops {
		c.running.Go(func() { run(c.ctx) })
	}
}

func (c *Controller) saveMaps(ctx context.Context) {
	if c.maps.earlierUsers.awaitAnswer(ctx) {
		c.saver.run(ctx, c.maps)
	}
}

// BeginStop must be called before the node hands over its leaderships. From then on the
// node no longer reconciles, and reports that it is stopping, so that it gets no
// leadership back.
func (c *Controller) BeginStop() {
	c.stopping.Store(true)
	c.changed.Fire()
}

// Close stops everything that Start began, ends the watches, and waits for both.
func (c *Controller) Close() {
	c.stop()
	c.running.Wait()
}

// Maps returns the source of the shard map.
func (c *Controller) Maps() *MapSource { return c.maps }

// WaitingFor lists what the node is still waiting for in order to get an identity and a map. It returns nil once the
// node has both, unless its registration is refused.
func (c *Controller) WaitingFor() []string {
	id := c.identity()
	refusal, isUnanswered := c.registration.get()
	obstacle, ignored := c.options.Joining()
	isAlone := id.Node == 0 && len(c.peerAddrs()) == 0
	oldDataWait, m := c.oldDataWait.Load(), c.maps.Current()
	switch {
	case oldDataWait != nil:
		return []string{*oldDataWait}
	case obstacle != "":
		return []string{"a cluster to join: " + obstacle}
	case refusal != "":
		return []string{"registration, which is refused: " + refusal}
	case isUnanswered:
		return []string{"registration: " + unansweredText}
	case isAlone && ignored != "":
		return []string{"init; " + ignored}
	case isAlone:
		return []string{"init"}
	case id.Node == 0:
		return []string{"registration"}
	case m == nil:
		return []string{"the shard map"}
	case m.Level < protocol.Serving:
		return []string{fmt.Sprintf("feature level %d, which the leader of the config group sets. If that runs release %s, all nodes must be up",
			protocol.Serving, protocol.Release(protocol.Serving))}
	}
	return nil
}
