package client

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// EventKind is the kind of an Event.
type EventKind uint8

// The kinds of events.
const (
	// EventPut means that the key was written or its expiry was changed.
	EventPut EventKind = iota
	// EventDelete means that the key was deleted.
	EventDelete
	// EventExpired means that the key expired.
	EventExpired
	// EventClear means that a range of the shard's keys was deleted: those with Prefix, from Key up to but not
	// including End. An empty field does not limit the range. The range may include keys that are not watched. From
	// feature level 9 on, a clear never deletes keys of TypeEtcd. Below that level, only a clear of all keys spares them.
	EventClear
	// EventReset means that changes before Version are missing. Forget all keys of the
	// shard. The keys as of Version follow, each as an EventPut with its own version, and
	// then an EventComplete.
	EventReset
	// EventComplete means that all keys as of the last EventReset have been sent.
	EventComplete
)

var eventKindNames = [...]string{"put", "delete", "expired", "clear", "reset", "complete"}

// String returns a word for the kind, such as "put".
func (k EventKind) String() string {
	if int(k) < len(eventKindNames) {
		return eventKindNames[k]
	}
	return "unknown"
}

// Event is a change of a key or of a range of keys. The events of a shard come in the order of their versions. Each
// comes once, and none is left out. If several Redis commands change a key and take effect together, that is one
// change. Only strings come with their value. Between an EventReset and an EventComplete, the value of a string of
// more than 4 MiB may be newer than the event's Version says.
type Event struct {
	Kind    EventKind
	Shard   int
	Version uint64
	Key     string
	Value   []byte
	// Expires is when the key expires, or zero if it does not.
	Expires time.Time
	// End and Prefix are set by EventClear only.
	End, Prefix string
	// Database is the key's database. Only WatchNames reports databases other than the client's.
	Database int
	// Type is the type of the value after an EventPut.
	Type Type
}

// WatchOption says where a watch begins. By default it begins with the first change after
// Watch has returned. Different options exclude each other.
type WatchOption func(*watchSpec)

type watchSpec struct {
	key, prefix []byte
	start       flotillav1.WatchFrom_Start
	version     uint64
	token       []byte
	hasToken    bool
	// namesOnly is true for WatchNames.
	namesOnly bool
	// endsIfBusy makes the watch end with errNoWatch if a node has no room for it, or if its streams do not begin.
	// Otherwise it keeps trying.
	endsIfBusy bool
	// forMirror is true for the watch of a Mirror, which calls nextItem instead of Next.
	forMirror bool
}

// FromVersion begins after the given version of a key, which a Get or an Event has returned.
// It is for a watch of one key.
func FromVersion(version uint64) WatchOption {
	return func(s *watchSpec) { s.start, s.version = flotillav1.WatchFrom_AFTER, version }
}

// FromToken resumes an earlier watch of the same key or prefix. See Watcher.Token.
func FromToken(token []byte) WatchOption {
	return func(s *watchSpec) { s.token, s.hasToken = token, true }
}

// WithState begins with the current keys. For each shard they come between an EventReset and
// an EventComplete.
func WithState() WatchOption {
	return func(s *watchSpec) { s.start = flotillav1.WatchFrom_STATE }
}

// watchMistakes is for options that newWatcher has accepted.
func watchMistakes(options []WatchOption, isPrefix bool) (ms mistakes) {
	starts := 0
	for _, o := range options {
		if o == nil {
			ms = append(ms, nilOption)
			continue
		}
		s := watchSpec{start: flotillav1.WatchFrom_NOW}
		o(&s)
		if s.hasToken || s.start != flotillav1.WatchFrom_NOW {
			starts++
		}
		isFromVersion := s.start == flotillav1.WatchFrom_AFTER
		ms.addIf(isPrefix && isFromVersion && s.version == 0, "FromVersion is for a single key: with 0, a prefix is watched from its first change ever")
	}
	ms.addIf(starts > 1, "the start of a watch"+isRepeated)
	return ms
}

var errSeveralStarts = fmt.Errorf("%w: FromToken, FromVersion and WithState exclude each other", ErrInvalid)

const (
	// watchQueueMax limits the messages that are buffered for Next. Each has at most 256 KiB plus one value.
	watchQueueMax = 16
	// watchSilence is the timeout for a stream's next message. Nodes send one at least every two seconds.
	watchSilence = 4 * time.Second
	// watchStableAfter is how long a stream must last to reset the backoff.
	watchStableAfter = time.Second
	watchBackoffMin  = 4 * time.Millisecond
	watchBackoffMax  = 500 * time.Millisecond
	// watchMapPeriod is how often the watch looks again for the group of a shard whose group is unknown.
	watchMapPeriod = 100 * time.Millisecond
)

// Watcher is a watch of a key or prefix. It continues when shards move, leaders change or
// connections break, until it is closed or its context ends.
//
// The cluster keeps recent changes only. If the application does not call Next often enough, or
// if the node that had kept the changes restarts, the watcher cannot deliver them all. It
// then sends an EventReset and the current keys. For a shard in quarantine, those wait until an
// operator has ended it.
type Watcher struct {
	client *Client
	spec   watchSpec
	// ctx is cancelled when the watch ends.
	ctx   context.Context
	stop  context.CancelFunc
	items chan watchItem
	// returnedShards carries the shards that a stream no longer serves to the watchPlacer, which starts new streams
	// for them.
	returnedShards chan shardReturn
	// ended is closed after the last item has been queued.
	ended chan struct{}
	// ready is closed when unreadyShards reaches 0.
	ready chan struct{}

	// mu guards unreadyShards, err and lastFailure.
	mu sync.Mutex
	// unreadyShards counts the shards that are to be watched from now on (WatchFrom_NOW), and whose watch has not
	// begun.
	unreadyShards int
	// err is why the watch ended.
	err error
	// lastFailure describes the last obstacle of a stream; see failureSuffix.
	lastFailure string

	watchPosition
}

// watchPosition says how far Next has delivered the events. Until the watch is ready, recordBegin updates it under
// Watcher.mu. After that, only the goroutine that calls Next uses it.
type watchPosition struct {
	// batch holds the events that Next returns one by one.
	batch     watchItem
	positions map[shardmap.ShardID]shardPosition
	sharding  shardmap.Sharding
	// clusterID is the cluster's ID.
	clusterID string
}

// shardPosition is the position of Next in one shard.
type shardPosition struct {
	version uint64
	// isLoading is true between an EventReset and its EventComplete.
	isLoading bool
}

// watchItem is a message for Next: events of one shard. After them, the shard has been delivered up to lastVersion.
type watchItem struct {
	shard       shardmap.ShardID
	events      []Event
	lastVersion uint64
	// isLoading is true if the item is between an EventReset and its EventComplete.
	isLoading bool
	// confirmation is set only in the watch of a Mirror. The other fields are then zero.
	confirmation *confirmation
	// emptyShards lists shards that a mirror has loaded, and that have no keys. Such an item has nothing else.
	emptyShards []shardmap.ShardID
}

// Watch watches a key. It returns when the watch has begun. ctx is for the whole watch, not
// only for its start.
//
// With FromVersion or FromToken, the watch reports the changes after that position, even if they precede the call.
// Otherwise it does not report a write that was acknowledged before the call. With WithState, the initial keys include
// such a write. To ensure this, the watch first waits for transactions that are writing its keys, as a read does.
func (c *Client) Watch(ctx context.Context, key string, options ...WatchOption) (*Watcher, error) {
	w, err := c.newWatcher(ctx, watchSpec{key: []byte(key), start: flotillav1.WatchFrom_NOW}, options)
	if err != nil {
		return nil, fmt.Errorf("watch %q: %w", clip(key), err)
	}
	c.mistakeLog.warn("Watch", watchMistakes(options, false /* isPrefix */)...)
	return w, nil
}

// WatchPrefix is like Watch for all keys with a prefix. An empty prefix means all keys. The
// events of a shard come in order, but there is no order between shards. Keys with the same
// text between braces, such as "a{7}" and "b{7}", are in the same shard.
func (c *Client) WatchPrefix(ctx context.Context, prefix string, options ...WatchOption) (*Watcher, error) {
	c.mistakeLog.warnIf(isPattern(prefix), "WatchPrefix", patternPrefix)
	w, err := c.newWatcher(ctx, watchSpec{prefix: []byte(prefix), start: flotillav1.WatchFrom_NOW}, options)
	if err != nil {
		return nil, fmt.Errorf("watch prefix %q: %w", clip(prefix), err)
	}
	c.mistakeLog.warn("WatchPrefix", watchMistakes(options, true /* isPrefix */)...)
	return w, nil
}

func (c *Client) newWatcher(ctx context.Context, spec watchSpec, options []WatchOption) (*Watcher, error) {
	for _, o := range options {
		if o == nil {
			continue
		}
		earlier := spec.start
		o(&spec)
		replacesStart := earlier != flotillav1.WatchFrom_NOW && spec.start != earlier
		if replacesStart || (spec.hasToken && spec.start != flotillav1.WatchFrom_NOW) {
			return nil, errSeveralStarts
		}
	}
	mapper := keyMapper{database: c.database}
	mapper.mapKey(&spec.key)
	if spec.key == nil && !spec.namesOnly {
		mapper.mapPrefix(&spec.prefix)
	}
	if err := mapper.err(); err != nil {
		return nil, err
	}
	if c.watchDialer == nil {
		return nil, fmt.Errorf("%w: watches need a GRPCDialer", ErrInvalid)
	}
	m, err := c.WaitMap(ctx)
	if err != nil {
		return nil, err
	}
	shards, err := spec.shards(m)
	if err != nil {
		return nil, err
	}
	w := &Watcher{
		client:         c,
		spec:           spec,
		items:          make(chan watchItem, watchQueueMax),
		returnedShards: make(chan shardReturn),
		ready:          make(chan struct{}),
		ended:          make(chan struct{}),
		watchPosition: watchPosition{
			positions: make(map[shardmap.ShardID]shardPosition, len(shards)),
			sharding:  m.Sharding(),
			clusterID: m.ClusterID,
		},
	}
	w.ctx, w.stop = context.WithCancel(ctx)
	for _, s := range shards {
		w.positions[s.id] = shardPosition{version: s.version, isLoading: s.start == flotillav1.WatchFrom_STATE}
		if s.start == flotillav1.WatchFrom_NOW && !spec.namesOnly {
			w.unreadyShards++
		}
	}
	if w.unreadyShards == 0 {
		close(w.ready)
	}
	if !c.runWatcher(w, shards) {
		return nil, ErrClosed
	}
	return w, w.waitReady(ctx)
}

// runWatcher starts the watcher's goroutine, unless the client is closed.
func (c *Client) runWatcher(w *Watcher, shards []*watchShard) bool {
	started := c.goBackground(func() {
		stopWatchingClose := context.AfterFunc(c.ctx, func() { w.fail(ErrClosed) })
		defer stopWatchingClose()
		defer close(w.ended)
		(&watchPlacer{Watcher: w, streams: make(map[*watchStream]struct{})}).run(shards)
	})
	if !started {
		w.stop()
	}
	return started
}

func (w *Watcher) waitReady(ctx context.Context) error {
	waitCtx, cancel := w.client.withDefaultTimeout(ctx)
	defer cancel()
	select {
	case <-w.ready:
		return nil
	case <-w.ended:
		return w.endError()
	case <-waitCtx.Done():
		w.Close()
		if w.spec.endsIfBusy && ctx.Err() == nil {
			return errNoWatch
		}
		return interruptedError(waitCtx.Err(), "the watch could not begin"+w.failureSuffix(), ErrUnavailable)
	}
}

// failureSuffix returns a suffix for error messages that names the last obstacle of a stream. It is empty or starts with a
// colon.
func (w *Watcher) failureSuffix() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lastFailure
}

// shards returns the shards to watch, and where to begin in each.
func (s *watchSpec) shards(m *shardmap.Map) ([]*watchShard, error) {
	switch {
	case len(s.key) == 0 && s.version > 0:
		return nil, fmt.Errorf("%w: FromVersion is for a single key: to resume a watch of a prefix use FromToken", ErrInvalid)
	case s.key != nil && len(s.key) == 0:
		return nil, fmt.Errorf("%w: the key is empty", ErrInvalid)
	}
	first := shardmap.ShardID(0)
	n := len(m.Shards)
	if s.key != nil {
		first, n = m.Sharding().Shard(s.key), 1
	} else if hasCompleteTag(s.prefix) {
		first, n = m.Sharding().Shard(s.prefix), 1
	}
	backing := make([]watchShard, n)
	shards := make([]*watchShard, n)
	for i := range backing {
		backing[i] = watchShard{id: first + shardmap.ShardID(i), start: s.start, version: s.version}
		shards[i] = &backing[i]
	}
	if s.hasToken {
		return shards, s.readToken(shards, m)
	}
	return shards, nil
}

// Next waits for the next event. It must not be called concurrently.
//
// If ctx ends, Next returns its error and can be called again. Any other error ends the watch:
// ErrClosed, the error of the context given to Watch, ErrOtherCluster, ErrInvalid or ErrDenied
// if the cluster refused the watch, or ErrInternal if a node's events have a gap or are malformed.
func (w *Watcher) Next(ctx context.Context) (Event, error) {
	for {
		select {
		case <-w.ended:
			return Event{}, w.endError()
		default:
		}
		if len(w.batch.events) > 0 {
			return w.pop(), nil
		}
		var err error
		w.batch, err = w.nextItem(ctx)
		if err != nil {
			return Event{}, err
		}
		if len(w.batch.events) == 0 {
			w.positions[w.batch.shard] = shardPosition{w.batch.lastVersion, w.batch.isLoading}
		}
	}
}

func (w *Watcher) nextItem(ctx context.Context) (watchItem, error) {
	select {
	case item := <-w.items:
		return item, nil
	case <-ctx.Done():
		return watchItem{}, ctx.Err()
	case <-w.ended:
		return watchItem{}, w.endError()
	}
}

func (w *Watcher) pop() Event {
	e := w.batch.events[0]
	w.batch.events = w.batch.events[1:]
	position := shardPosition{e.Version, w.batch.isLoading}
	if len(w.batch.events) == 0 {
		position.version = w.batch.lastVersion
	}
	w.positions[w.batch.shard] = position
	return e
}

// Close ends the watch and waits for its goroutines. A concurrent Next returns ErrClosed.
func (w *Watcher) Close() error {
	w.fail(ErrClosed)
	<-w.ended
	return nil
}

// fail ends the watch with an error. Only the error of the first call is kept.
func (w *Watcher) fail(err error) {
	w.mu.Lock()
	if w.err == nil {
		w.err = err
	}
	w.mu.Unlock()
	w.stop()
}

func (w *Watcher) endError() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return w.err
	}
	return context.Cause(w.ctx)
}

// recordBegin records the version after which a shard's watch has begun. It cannot race with Next,
// because Watch returns only after it was called for all shards.
func (w *Watcher) recordBegin(id shardmap.ShardID, version uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.positions[id] = shardPosition{version: version}
	w.unreadyShards--
	if w.unreadyShards == 0 {
		close(w.ready)
	}
}

const tokenVersion = 2

// Token returns the position after the last event that Next returned. A later watch, in this
// process or another one, resumes there with FromToken. Store the token together with the
// effect of the event, so that no event is lost or handled twice. Token must not be called
// concurrently with Next.
func (w *Watcher) Token() []byte {
	// A token consists of:
	//   - tokenVersion (1 byte)
	//   - the hash of the cluster's ID (4 bytes)
	//   - the hash of the key or prefix (4 bytes)
	//   - the number of shards in the cluster (uvarint)
	//   - for each watched shard in ascending order, its version + 1, or 0 if its keys must be read again (uvarint)
	b := binary.BigEndian.AppendUint32([]byte{tokenVersion}, hashOf(w.clusterID))
	b = binary.BigEndian.AppendUint32(b, w.spec.hash())
	b = binary.AppendUvarint(b, uint64(w.sharding.Shards))
	for id := range shardmap.ShardID(w.sharding.Shards) {
		if position, isWatched := w.positions[id]; isWatched && position.isLoading {
			b = binary.AppendUvarint(b, 0)
		} else if isWatched {
			b = binary.AppendUvarint(b, position.version+1)
		}
	}
	return b
}

func (s *watchSpec) hash() uint32 {
	h := fnv.New32a()
	if s.key != nil {
		h.Write([]byte{1})
	}
	h.Write(s.key)
	h.Write(s.prefix)
	return h.Sum32()
}

func hashOf(id string) uint32 {
	h := fnv.New32a()
	h.Write([]byte(id))
	return h.Sum32()
}

var (
	errToken        = fmt.Errorf("%w: the token belongs to a watch of another key or prefix, or is damaged", ErrInvalid)
	errTokenCluster = fmt.Errorf("%w: the token belongs to another cluster", ErrInvalid)
)

func (s *watchSpec) readToken(shards []*watchShard, m *shardmap.Map) error {
	const headerBytes = 1 + 4 + 4
	b := s.token
	switch {
	case len(b) < headerBytes || b[0] != tokenVersion:
		return errToken
	case binary.BigEndian.Uint32(b[1:]) != hashOf(m.ClusterID):
		return errTokenCluster
	case binary.BigEndian.Uint32(b[5:]) != s.hash():
		return errToken
	}
	n, size := binary.Uvarint(b[headerBytes:])
	if size <= 0 || n != uint64(len(m.Shards)) {
		return errToken
	}
	b = b[headerBytes+size:]
	for _, sh := range shards {
		versionPlusOne, size := binary.Uvarint(b)
		if size <= 0 {
			return errToken
		}
		b = b[size:]
		sh.start, sh.version = flotillav1.WatchFrom_AFTER, versionPlusOne-1
		if versionPlusOne == 0 {
			sh.start, sh.version = flotillav1.WatchFrom_STATE, 0
		}
	}
	if len(b) > 0 {
		return errToken
	}
	return nil
}

// eventOf decodes an event.
func eventOf(shard shardmap.ShardID, message *flotillav1.WatchEvent) (Event, error) {
	e := Event{Shard: int(shard), Version: message.GetVersion(), Key: string(userKey(message.GetKey())), Value: message.GetValue(), Expires: expiry(message.GetExpireAtMs())}
	e.Database, _ = keyname.Split(message.GetKey())
	switch message.GetKind() {
	case flotillav1.WatchEvent_PUT:
		e.Value = nonNil(e.Value)
		e.Type = typeOf(message.GetType())
	case flotillav1.WatchEvent_DELETE:
		e.Kind = EventDelete
	case flotillav1.WatchEvent_EXPIRED:
		e.Kind = EventExpired
	case flotillav1.WatchEvent_CLEAR:
		e.Kind = EventClear
		e.End = string(userKey(message.GetEnd()))
		e.Prefix = string(userKey(message.GetPrefix()))
	default:
		return Event{}, fmt.Errorf("%w: unknown kind of event: %v", ErrInternal, message.GetKind())
	}
	return e, nil
}
