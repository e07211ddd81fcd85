package partition

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

const (
	scheme        = "flotilla-partition"
	balancerName  = "flotilla_partition"
	serviceConfig = `{"loadBalancingConfig": [{"` + balancerName + `": {}}]}`
)

// reconnectQuickly replaces gRPC's pauses between attempts to connect, which grow to two minutes. No other worker can serve
// the calls that wait meanwhile. The time for one attempt is gRPC's default.
func reconnectQuickly() grpc.DialOption {
	return grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
		MinConnectTimeout: 20 * time.Second,
	})
}

// ErrWorkerLost means that a call of Directory.Dial was sent to a worker that has lost its lease before it responded.
var ErrWorkerLost = errors.New("the worker has lost its lease; the call may have had an effect")

// routingKey is the key of a context's value, which is a key (string) or the number of a partition (int).
type routingKey struct{}

// WithKey returns a context whose calls on a connection of Directory.Dial go to the owner of a key. It overrides an earlier
// WithKey or WithPartition.
func WithKey(ctx context.Context, key string) context.Context {
	return context.WithValue(ctx, routingKey{}, key)
}

// WithPartition is like WithKey, for a partition's number. If the set has no such partition, a call fails at once with
// codes.Internal, and its error matches client.ErrInvalid.
func WithPartition(ctx context.Context, partition int) context.Context {
	return context.WithValue(ctx, routingKey{}, partition)
}

// Dial returns a gRPC connection to all workers of the set. Each call goes to the owner that its context selects with
// WithKey or WithPartition, and fails if it has neither. Close the connection before the directory.
//
// A call waits while its owner is unknown or unreachable, unless it has the option grpc.WaitForReady(false). So give calls
// a deadline. If a worker is unreachable for 30 s, the connection warns on slog.Default, and then every 5 minutes.
//
// A unary call that a worker refuses with a *NotOwnerError is repeated, for up to a minute. Other errors are returned,
// because the call may have had an effect. A stream stays with its worker, and a refusal ends it with codes.Unavailable.
//
// When the table shows that a worker has lost its lease, the calls and streams that were sent to it fail with
// codes.Unavailable. Their error matches ErrWorkerLost. Calls to a worker that has left in order go on.
//
// options are those of grpc.NewClient, and must include credentials. They work as usual, with these exceptions:
//
//   - TLS checks the host of each worker's address, unless you use grpc.WithAuthority. The ServerName of a tls.Config has
//     no effect.
//   - Of a default service config, only a method's timeout and waitForReady apply. Its balancer and retry policies do not.
//   - The pause between attempts to connect grows only to a second, unless you use grpc.WithConnectParams.
//   - HTTPS_PROXY and NO_PROXY apply to each worker's address. If NO_PROXY matches the set's name, no proxy is used.
func (d *Directory) Dial(options ...grpc.DialOption) (*grpc.ClientConn, error) {
	target := scheme + ":///" + string(d.set)
	defaults, err := readDefaults(target, options)
	if err != nil {
		return nil, fmt.Errorf("dial set %q: %w", d.set, err)
	}
	calls := interceptor{defaults: defaults}
	return grpc.NewClient(target, slices.Concat(
		[]grpc.DialOption{grpc.WithResolvers(resolverBuilder{d}), reconnectQuickly()},
		options,
		// The balancer is in the default config, because grpc.WithDisableServiceConfig discards that of a resolver.
		[]grpc.DialOption{
			grpc.WithDefaultServiceConfig(serviceConfig),
			grpc.WithChainUnaryInterceptor(calls.invoke),
			grpc.WithChainStreamInterceptor(calls.newStream),
		},
	)...)
}

// readDefaults returns a closed connection whose GetMethodConfig answers from the default service config in options.
// Options are opaque, so only a connection can tell what they contain. This one never has an address.
func readDefaults(target string, options []grpc.DialOption) (*grpc.ClientConn, error) {
	nowhere := manual.NewBuilderWithScheme(scheme)
	nowhere.InitialState(resolver.State{})
	conn, err := grpc.NewClient(target, slices.Concat([]grpc.DialOption{grpc.WithResolvers(nowhere)}, options)...)
	if err != nil {
		return nil, err
	}
	conn.Connect()
	return conn, conn.Close()
}
