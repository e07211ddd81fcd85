package admit

import (
	"context"
	"math"
	"math/rand/v2"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
)

// Port names the protocol of a connection.
type Port string

// The ports of a node.
const (
	GRPC  Port = "grpc"
	Redis Port = "redis"
	Etcd  Port = "etcd"
)

// Tag identifies an owner in requests that are forwarded. Its upper 24 bits are a hash of
// the user's name, and the rest is a random number for the connection. Zero means that a
// request has no owner.
type Tag uint64

type (
	userID       uint32
	connectionID uint64
)

const connectionBits = 40

func newTag(user string, c connectionID) Tag {
	return Tag(xxhash.Sum64String(user)<<connectionBits | uint64(c))
}

func (t Tag) user() userID { return userID(t >> connectionBits) }

func (t Tag) connection() connectionID { return connectionID(t & (1<<connectionBits - 1)) }

// Owner is one connection of a client.
type Owner struct {
	gate       *Gate
	port       Port
	address    string
	disconnect func()

	// ctx ends when the connection closes.
	ctx    context.Context
	cancel context.CancelFunc

	tag      atomic.Uint64
	user     atomic.Pointer[string]
	login    atomic.Pointer[string]
	pending  atomic.Int64
	counters counters

	account
}

// account is the part of an Owner that the gate's lock guards.
type account struct {
	name                                 string
	reserved, standingBytes              int
	memoryFlow, claimFlow, processorFlow flow
}

// owners holds the connections that a gate knows.
type owners struct {
	connected map[connectionID]*Owner
	// remote holds placeholders for clients that are connected to other nodes. It is cleared
	// when it reaches remoteOwnersMax.
	remote  map[Tag]*Owner
	samples map[*sample]struct{}
}

const remoteOwnersMax = 4096

func newOwners() owners {
	return owners{connected: make(map[connectionID]*Owner), remote: make(map[Tag]*Owner), samples: make(map[*sample]struct{})}
}

func (g *Gate) newOwner(tag Tag) *Owner {
	o := &Owner{gate: g}
	o.ctx, o.cancel = context.WithCancel(context.Background())
	o.tag.Store(uint64(tag))
	o.user.Store(new(string))
	o.login.Store(new(string))
	return o
}

// Connect returns the owner for a new connection from the given address. The caller must Close it. The gate calls the
// function disconnect, which must not block, if the client stalls while it holds memory that others wait for; see
// AddPending. The gate repeats the call after each further StallTime.
func (g *Gate) Connect(port Port, address string, disconnect func()) *Owner {
	if g == nil {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	var id connectionID
	for id == 0 || g.owners.connected[id] != nil {
		id = Tag(rand.Uint64()).connection()
	}
	o := g.newOwner(newTag("", id))
	o.port = port
	o.address = address
	o.disconnect = disconnect
	g.owners.connected[id] = o
	g.updateAllowance()
	return o
}

// updateAllowance sets the allowance so that all work that needs no reservation stays within an
// eighth of the memory.
func (g *Gate) updateAllowance() {
	bytesPerConnection := g.Share(8) / RequestCopies / max(len(g.owners.connected), 1)
	g.allowance.Store(int64(min(max(bytesPerConnection, allowanceMin), AllowanceMax)))
}

// ByTag returns the owner of a forwarded request, or nil for the zero tag. It returns a
// placeholder if the client is connected to another node, or has disconnected.
func (g *Gate) ByTag(tag Tag) *Owner {
	if g == nil || tag == 0 {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if o := g.owners.connected[tag.connection()]; o != nil {
		return o
	}
	if g.owners.remote[tag] == nil {
		g.owners.remember(g.newOwner(tag))
	}
	return g.owners.remote[tag]
}

// Anonymous returns the owner of work for several connections, or for one that has closed.
func (g *Gate) Anonymous() *Owner { return g.ByTag(anonymousTag) }

func (s *owners) remember(o *Owner) {
	if len(s.remote) >= remoteOwnersMax {
		clear(s.remote)
	}
	s.remote[o.Tag()] = o
}

// Close ends the owner's waits, and frees what it has taken with Reserve. Its reservations stay open until their
// holders end them. For a while, Gate.ByTag then returns a closed placeholder for it. A placeholder may be closed too.
// Further calls do nothing.
func (o *Owner) Close() {
	if o == nil {
		return
	}
	g := o.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	o.cancel()
	o.release(math.MaxInt)
	id := o.Tag().connection()
	if g.owners.connected[id] != o {
		return
	}
	delete(g.owners.connected, id)
	g.updateAllowance()
	for s := range g.owners.samples {
		s.add(o)
	}
	placeholder := g.newOwner(o.Tag()) // The owner itself would keep the connection's buffers alive.
	placeholder.cancel()
	g.owners.remember(placeholder)
}

// Gone reports whether the connection has closed. Its read requests can then be dropped.
func (o *Owner) Gone() bool { return o != nil && o.ctx.Err() != nil }

// Tag returns the tag for the requests of this owner.
func (o *Owner) Tag() Tag {
	if o == nil {
		return 0
	}
	return Tag(o.tag.Load())
}

// SetUser sets the name under which the connection gets its fair share: that of its user or, at the etcd port, that of
// its emulated etcd cluster. It is cheap if the name does not change.
func (o *Owner) SetUser(user string) {
	if o == nil || *o.user.Load() == user {
		return
	}
	o.gate.mu.Lock()
	defer o.gate.mu.Unlock()
	standingBytes := o.standingBytes
	o.addStanding(-standingBytes)
	o.user.Store(new(user))
	o.tag.Store(uint64(newTag(user, o.Tag().connection())))
	o.addStanding(standingBytes)
}

// SetLogin records the user of a connection at the etcd port, where Owner.SetUser gets another name.
func SetLogin(o *Owner, user string) {
	if o != nil && *o.login.Load() != user {
		o.login.Store(new(user))
	}
}

// AddPending counts bytes that stay in memory until the client acts: replies that it has
// not read, and the rest of an admitted request that it has not sent. A negative number
// subtracts them.
func (o *Owner) AddPending(bytes int) {
	if o != nil {
		o.pending.Add(int64(bytes))
	}
}

type ownerKey struct{}

// WithOwner returns a context from which OwnerOf returns o.
func WithOwner(ctx context.Context, o *Owner) context.Context {
	return context.WithValue(ctx, ownerKey{}, o)
}

// OwnerOf returns the owner of a call, or nil if the call is not from a client.
func OwnerOf(ctx context.Context) *Owner {
	o, _ := ctx.Value(ownerKey{}).(*Owner)
	return o
}
