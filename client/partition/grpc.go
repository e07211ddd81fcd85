package partition

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/endpointsharding"
	"google.golang.org/grpc/balancer/pickfirst"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/status"
)

const (
	scheme       = "flotilla-partition"
	balancerName = "flotilla_partition"
	// refusalReason marks the status of a NotOwnerError.
	refusalReason = "NOT_OWNER"
	// refusalsMax limits how long a call is repeated. Refusals last longer only if caller and worker use different keys.
	refusalsMax = time.Minute
)

// gRPC finds balancers only in a global registry, which must not change once connections exist.
func init() { balancer.Register(balancerBuilder{}) }

// These types are keys of contexts and of attributes.
type (
	routingKey struct{}
	viewKey    struct{}
	leaseKey   struct{}
)

// WithKey returns a context whose calls on a connection of Directory.Dial go to the owner of a key.
func WithKey(ctx context.Context, key string) context.Context {
	return context.WithValue(ctx, routingKey{}, key)
}

// Dial returns a gRPC connection to all workers of the set. Each call goes to the owner of the key that WithKey has put
// into its context. A call without a key fails. options are those of grpc.NewClient, and must include credentials. TLS
// checks the host of each worker's address, unless you use grpc.WithAuthority. A default service config has no effect.
//
// A call waits while its owner is unknown or unreachable, unless it has the option grpc.WaitForReady(false). A unary call
// that a worker refuses with a *NotOwnerError is repeated, for up to a minute. Other errors are returned, because the call
// may have had an effect. A stream stays with its worker, and a refusal ends it with codes.Unavailable.
//
// Give calls a deadline: one that was sent to a frozen worker is not sent again. Close the connection before the directory.
func (d *Directory) Dial(options ...grpc.DialOption) (*grpc.ClientConn, error) {
	return grpc.NewClient(scheme+":///"+string(d.set), slices.Concat(
		[]grpc.DialOption{grpc.WithResolvers(resolverBuilder{d}), grpc.WithDefaultCallOptions(grpc.WaitForReady(true))},
		options,
		[]grpc.DialOption{grpc.WithChainUnaryInterceptor(repeatRefused)},
	)...)
}

// GRPCStatus makes a gRPC server send the error as codes.Unavailable, with an ErrorInfo whose reason is NOT_OWNER.
func (e *NotOwnerError) GRPCStatus() *status.Status {
	// This fails only for codes.OK, or for a message that cannot be encoded.
	s, _ := status.New(codes.Unavailable, e.Error()).WithDetails(&errdetails.ErrorInfo{Domain: scheme, Reason: refusalReason})
	return s
}

func isRefusal(err error) bool {
	return err != nil && slices.ContainsFunc(status.Convert(err).Details(), func(detail any) bool {
		info, _ := detail.(*errdetails.ErrorInfo)
		return info.GetDomain() == scheme && info.GetReason() == refusalReason
	})
}

// repeatRefused is a grpc.UnaryClientInterceptor. It never returns a refusal: if the caller is a handler that passes the
// error on, its own caller must not take that for a call without an effect.
func repeatRefused(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption) error {
	for began, refusals := time.Now(), 0; ; refusals++ {
		switch err := invoke(ctx, method, request, reply, cc, options...); {
		case !isRefusal(err):
			return err
		case time.Since(began) > refusalsMax:
			return status.Error(codes.Unavailable, status.Convert(err).Message())
		case !pause(ctx, refusals, requestPauseMax):
			return status.Errorf(status.FromContextError(ctx.Err()).Code(), "%v: %s", ctx.Err(), status.Convert(err).Message())
		}
	}
}

type resolverBuilder struct{ directory *Directory }

// Scheme implements resolver.Builder.
func (resolverBuilder) Scheme() string { return scheme }

// Build implements resolver.Builder.
func (b resolverBuilder) Build(_ resolver.Target, cc resolver.ClientConn, _ resolver.BuildOptions) (resolver.Resolver, error) {
	config := cc.ParseServiceConfig(fmt.Sprintf(`{"loadBalancingConfig": [{%q: {}}]}`, balancerName))
	ctx, cancel := context.WithCancel(context.Background())
	r := &setResolver{stop: cancel}
	r.goroutine.Go(func() {
		for ctx.Err() == nil {
			v := b.directory.view()
			// An error would ask the resolver to try again, but it reports each change anyway.
			cc.UpdateState(resolver.State{Endpoints: endpointsOf(v), ServiceConfig: config, Attributes: attributes.New(viewKey{}, v)})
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

// endpointsOf returns the workers' addresses. Each has its lease as an attribute, so that gRPC connects to a restarted
// worker at once, without the backoff from the time when it was down. If workers share an address, the first endpoint
// counts, so the youngest come first.
func endpointsOf(v *view) (endpoints []resolver.Endpoint) {
	for _, e := range slices.Backward(v.Table.Workers) {
		if e.Address != "" {
			address := resolver.Address{Addr: e.Address, ServerName: e.Address, Attributes: attributes.New(leaseKey{}, e.Lease)}
			endpoints = append(endpoints, resolver.Endpoint{Addresses: []resolver.Address{address}})
		}
	}
	return endpoints
}

type balancerBuilder struct{}

// Name implements balancer.Builder.
func (balancerBuilder) Name() string { return balancerName }

// Build implements balancer.Builder.
func (balancerBuilder) Build(cc balancer.ClientConn, options balancer.BuildOptions) balancer.Balancer {
	conn := &pickerConn{ClientConn: cc}
	conn.view.Store(new(view))
	workers := endpointsharding.NewBalancer(conn, options, balancer.Get(pickfirst.Name).Build, endpointsharding.Options{})
	return &keyBalancer{Balancer: workers, conn: conn}
}

// keyBalancer wraps a balancer that keeps a connection to each worker.
type keyBalancer struct {
	balancer.Balancer
	conn *pickerConn
}

// UpdateClientConnState implements balancer.Balancer.
func (b *keyBalancer) UpdateClientConnState(state balancer.ClientConnState) error {
	if v, ok := state.ResolverState.Attributes.Value(viewKey{}).(*view); ok {
		b.conn.view.Store(v)
	}
	return b.Balancer.UpdateClientConnState(balancer.ClientConnState{ResolverState: state.ResolverState})
}

// pickerConn replaces each picker of the wrapped balancer by a keyPicker.
type pickerConn struct {
	balancer.ClientConn
	view atomic.Pointer[view]
}

// UpdateState implements balancer.ClientConn.
func (c *pickerConn) UpdateState(state balancer.State) {
	picker := keyPicker{view: c.view.Load(), byAddress: make(map[string]balancer.Picker)}
	for _, child := range endpointsharding.ChildStatesFromPicker(state.Picker) {
		picker.byAddress[child.Endpoint.Addresses[0].Addr] = child.State.Picker
	}
	state.Picker = picker
	c.ClientConn.UpdateState(state)
}

// keyPicker picks the connection to the owner of a call's key.
type keyPicker struct {
	view      *view
	byAddress map[string]balancer.Picker
}

// Pick implements balancer.Picker. An error with a status ends the call. After any other, it waits for the next picker.
func (p keyPicker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	key, hasKey := info.Ctx.Value(routingKey{}).(string)
	owner, err := p.view.ownerOfKey(key)
	switch {
	case !hasKey:
		err = status.Error(codes.Internal, "the call has no key: use partition.WithKey")
	case errors.Is(err, ErrNoOwner):
	case err != nil:
		err = status.Errorf(codes.Unavailable, "the directory of the set does not work: %v", err)
	case owner.Address == "":
		err = status.Errorf(codes.Unavailable, "worker %q has no address", owner.Name)
	case p.byAddress[owner.Address] == nil:
		err = balancer.ErrNoSubConnAvailable
	default:
		return p.byAddress[owner.Address].Pick(info)
	}
	return balancer.PickResult{}, err
}
