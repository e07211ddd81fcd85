package partition

import (
	"context"
	"slices"
	"sync"

	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/resolver"

	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// resolutionKey is the key of a *resolution in the attributes of a resolver's state.
type resolutionKey struct{}

// resolution is what the gRPC resolver of Directory.Dial tells the balancer after each change of the set: which workers
// exist, and which partitions they own (the view). It is immutable.
type resolution struct {
	set  string
	view *view
	// listeners has the worker of each endpoint, in the same order. An endpoint itself does not tell: gRPC replaces its
	// address and attributes if it is behind a proxy.
	listeners []plan.Entry
}

type resolverBuilder struct{ directory *Directory }

// Scheme implements resolver.Builder.
func (resolverBuilder) Scheme() string { return scheme }

// Build implements resolver.Builder.
func (b resolverBuilder) Build(_ resolver.Target, cc resolver.ClientConn, _ resolver.BuildOptions) (resolver.Resolver, error) {
	ctx, cancel := context.WithCancel(context.Background())
	r := &setResolver{stop: cancel}
	r.goroutine.Go(func() {
		for ctx.Err() == nil {
			v := b.directory.view()
			// An error would ask the resolver to try again, but it reports each change anyway.
			cc.UpdateState(b.stateOf(v))
			if isFinal(v.err) {
				return
			}
			select {
			case <-v.changed:
			case <-ctx.Done():
			}
		}
	})
	return r, nil
}

// stateOf returns one endpoint for each address. If workers share an address, the youngest is the one that listens there.
func (b resolverBuilder) stateOf(v *view) (state resolver.State) {
	r := &resolution{set: string(b.directory.set), view: v}
	isListed := make(map[string]bool, len(v.Table.Workers))
	for _, e := range slices.Backward(v.Table.Workers) {
		if e.Address != "" && !isListed[e.Address] {
			isListed[e.Address] = true
			r.listeners = append(r.listeners, e)
			state.Endpoints = append(state.Endpoints, resolver.Endpoint{Addresses: []resolver.Address{{Addr: e.Address}}})
		}
	}
	state.Attributes = attributes.New(resolutionKey{}, r)
	return state
}

// setResolver passes each view of a set to the balancer.
type setResolver struct {
	stop      context.CancelFunc
	goroutine sync.WaitGroup
}

// ResolveNow implements resolver.Resolver.
func (*setResolver) ResolveNow(resolver.ResolveNowOptions) {}

// Close implements resolver.Resolver.
func (r *setResolver) Close() {
	r.stop()
	r.goroutine.Wait()
}
