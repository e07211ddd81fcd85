package partition

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/base"
	"google.golang.org/grpc/balancer/endpointsharding"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

// gRPC finds balancers only in a global registry, which must not change once connections exist.
func init() { balancer.Register(balancerBuilder{}) }

type balancerBuilder struct{}

// Name implements balancer.Builder.
func (balancerBuilder) Name() string { return balancerName }

// Build implements balancer.Builder.
func (balancerBuilder) Build(cc balancer.ClientConn, options balancer.BuildOptions) balancer.Balancer {
	conn := &pickerConn{ClientConn: cc}
	conn.view.Store(new(view))
	return &keyBalancer{Balancer: endpointsharding.NewBalancer(conn, options, newLink, endpointsharding.Options{}), conn: conn}
}

// keyBalancer is the gRPC balancer of Directory.Dial, which sends each call to the worker that owns its key. It wraps a
// balancer that keeps a link (a connection) to each worker. gRPC calls its methods one at a time.
type keyBalancer struct {
	balancer.Balancer
	conn *pickerConn
	// leases has the lease (the lock that proves a worker alive) of each worker, by token. It is nil before the first
	// table.
	leases map[uint64]*workerLease
}

// UpdateClientConnState implements balancer.Balancer.
func (b *keyBalancer) UpdateClientConnState(state balancer.ClientConnState) error {
	r, _ := state.ResolverState.Attributes.Value(resolutionKey{}).(*resolution)
	if r == nil || len(r.listeners) != len(state.ResolverState.Endpoints) {
		b.ResolverError(errors.New("the endpoints are not those of partition.Directory.Dial"))
		return balancer.ErrBadResolverState
	}
	b.updateLeases(r)
	b.conn.view.Store(r.view)
	endpoints := make([]resolver.Endpoint, len(r.listeners))
	for i, e := range r.listeners {
		// The wrapped balancer tells links apart by these addresses, so they must not be that of a proxy.
		endpoints[i] = resolver.Endpoint{
			Addresses:  []resolver.Address{{Addr: e.Address}},
			Attributes: attributes.New(linkTargetKey{}, &linkTarget{b.leases[e.Lease], state.ResolverState.Endpoints[i].Addresses}),
		}
	}
	return b.Balancer.UpdateClientConnState(balancer.ClientConnState{ResolverState: resolver.State{Endpoints: endpoints}})
}

// updateLeases cancels the calls to workers that were lost. One write removes such a worker and adds it to Table.Lost.
func (b *keyBalancer) updateLeases(r *resolution) {
	leases := make(map[uint64]*workerLease, len(r.view.Table.Workers))
	for _, e := range r.view.Table.Workers {
		l := b.leases[e.Lease]
		if l == nil {
			l = &workerLease{set: r.set, worker: memberOf(e), token: e.Lease}
		}
		leases[e.Lease] = l
	}
	for token, l := range b.leases {
		if leases[token] == nil && slices.Contains(r.view.Table.Lost, token) {
			l.lose()
		}
	}
	b.leases = leases
}

// ResolverError implements balancer.Balancer. gRPC calls it if it cannot resolve the name of a proxy. Links that exist go on.
func (b *keyBalancer) ResolverError(err error) {
	if len(b.leases) == 0 {
		b.conn.ClientConn.UpdateState(balancer.State{ConnectivityState: connectivity.TransientFailure, Picker: base.NewErrPicker(err)})
	}
}

// pickerConn replaces each picker of the wrapped balancer by a keyPicker.
type pickerConn struct {
	balancer.ClientConn
	view atomic.Pointer[view]
}

// UpdateState implements balancer.ClientConn.
func (c *pickerConn) UpdateState(state balancer.State) {
	children := endpointsharding.ChildStatesFromPicker(state.Picker)
	picker := keyPicker{view: c.view.Load(), byAddress: make(map[string]linkPicker, len(children))}
	for _, child := range children {
		lease := linkTargetOf(child.Endpoint).lease
		picker.byAddress[child.Endpoint.Addresses[0].Addr] = linkPicker{child.State.Picker, lease}
	}
	state.Picker = picker
	c.ClientConn.UpdateState(state)
}

// keyPicker picks the connection to the owner of a call's key or partition.
type keyPicker struct {
	view      *view
	byAddress map[string]linkPicker
}

// Pick implements balancer.Picker. An error with a status ends the call. After any other, it waits for the next picker.
func (p keyPicker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	owner, err := p.ownerOf(info.Ctx)
	if err != nil {
		return balancer.PickResult{}, err
	}
	if owner.Address == "" {
		return balancer.PickResult{}, status.Errorf(codes.Unavailable, "worker %q has no address", owner.Name)
	}
	return p.byAddress[owner.Address].Pick(info)
}

func (p keyPicker) ownerOf(ctx context.Context) (owner plan.Entry, err error) {
	switch route := ctx.Value(routingKey{}).(type) {
	case string:
		owner, err = p.view.ownerOfKey(route)
	case int:
		// Until the first worker joins, a number is wrong only if no set can have it.
		if err := checkID(route, cmp.Or(p.view.Table.Partitions, store.PartitionsMax)); err != nil {
			// gRPC does not let a picker return codes.InvalidArgument.
			return owner, &codedError{codes.Internal, err}
		}
		owner, err = p.view.owner(route)
	default:
		return owner, status.Error(codes.Internal, "the call has no key: use partition.WithKey or partition.WithPartition")
	}
	if err != nil && !errors.Is(err, ErrNoOwner) {
		err = status.Errorf(codes.Unavailable, "the directory of the set does not work: %v", err)
	}
	return owner, err
}

// linkPicker picks the connection of one link. It is zero if the link does not exist yet.
type linkPicker struct {
	picker balancer.Picker
	lease  *workerLease
}

// Pick implements balancer.Picker.
func (p linkPicker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	if p.picker == nil || p.lease.isLost.Load() {
		return balancer.PickResult{}, balancer.ErrNoSubConnAvailable
	}
	result, err := p.picker.Pick(info)
	if err != nil && err != balancer.ErrNoSubConnAvailable {
		return result, fmt.Errorf("cannot reach worker %q at %s: %v", p.lease.worker.Name, p.lease.worker.Address, err)
	}
	// The link's picker sets no Done of its own.
	if a, ok := info.Ctx.Value(attemptKey{}).(*attempt); ok && err == nil {
		result.Done = a.tie(p.lease)
	}
	return result, err
}
