package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/orders"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

// CallTimeout limits a call to the cluster, including all attempts at different servers.
const CallTimeout = 10 * time.Second

// Call sends a request to each server in turn until one responds. An error response also ends the call, unless it
// says that the server is unavailable.
func Call[Q, A any](ctx context.Context, c *Client, method func(flotillav1.ClusterClient, context.Context, Q, ...grpc.CallOption) (A, error), request Q) (A, error) {
	return CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewClusterClient, func(ctx context.Context, cluster flotillav1.ClusterClient) (A, error) {
		return method(cluster, ctx, request)
	})
}

// timeoutPerServer returns each server's share of CallTimeout. The share is at least a third, because some orders
// take seconds.
func (c *Client) timeoutPerServer() time.Duration {
	return CallTimeout / time.Duration(min(1+strings.Count(c.Server, ","), 3))
}

// CallAccess is like [Call], for the Access service.
func CallAccess[Q, A any](ctx context.Context, c *Client, method func(flotillav1.AccessClient, context.Context, Q, ...grpc.CallOption) (A, error), request Q) (A, error) {
	return CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewAccessClient, func(ctx context.Context, stub flotillav1.AccessClient) (A, error) {
		return method(stub, ctx, request)
	})
}

// CallService is like [Call], for any service. It passes a client of that service to the function invoke, and allows
// each server the given timeout.
func CallService[T, C any](ctx context.Context, c *Client, timeout time.Duration, service func(grpc.ClientConnInterface) C, invoke func(context.Context, C) (T, error)) (T, error) {
	callCtx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	var response, none T
	// rejection is an error response. lastUnavailable is the error of a server that was reached but could not respond.
	var rejection, lastUnavailable error
	succeeded := false
	// If the call is an order, the stamp makes it take effect once, however many servers receive it.
	stamp := orders.New()
	dialErrors, err := c.eachServer(callCtx, func(server string, conn *grpc.ClientConn) bool {
		serverResponse, err := callOne(callCtx, conn, timeout, service, func(ctx context.Context, stub C) (T, error) {
			return orders.Send(ctx, stamp, func(ctx context.Context) (T, error) { return invoke(ctx, stub) })
		})
		switch {
		case err == nil:
			response = serverResponse
			succeeded = true
		case isUnavailable(err):
			lastUnavailable = explainUnavailable(ctx, conn, server, err)
			return false
		case status.Code(err) == codes.Unimplemented || strings.Contains(err.Error(), "unexpected HTTP status code"):
			rejection = fmt.Errorf("%s: %w: %s", server, ErrUnknownCall, status.Convert(err).Message())
		default:
			rejection = refusals.Plain(err)
		}
		return true
	})
	switch {
	case succeeded:
		return response, nil
	case rejection != nil:
		return none, rejection
	case lastUnavailable != nil:
		return none, lastUnavailable
	case err != nil:
		return none, err
	}
	return none, allUnreachable(dialErrors)
}

// A server that cannot reach the config group retries until the deadline. To fail sooner, a call starts to check
// that group's quorum after quorumCheckDelay. Nodes may report late, so the call gives up only after quorumChecks
// consecutive checks without a quorum.
const (
	quorumCheckDelay = 2 * time.Second
	quorumCheckEvery = 500 * time.Millisecond
	quorumChecks     = 2
)

// callOne calls one server, and gives up early if the config group has no quorum.
func callOne[T, C any](ctx context.Context, conn *grpc.ClientConn, timeout time.Duration, service func(grpc.ClientConnInterface) C, invoke func(context.Context, C) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var checking sync.WaitGroup
	checking.Go(func() {
		if awaitNoQuorum(ctx, flotillav1.NewClusterClient(conn)) {
			cancel()
		}
	})
	response, err := invoke(ctx, service(conn))
	cancel()
	checking.Wait()
	return response, err
}

// awaitNoQuorum waits until the config group has no quorum, and then returns true. It returns false if ctx ends first,
// or if the user may not read the status.
func awaitNoQuorum(ctx context.Context, cluster flotillav1.ClusterClient) bool {
	failedChecks := 0
	for pause := quorumCheckDelay; failedChecks < quorumChecks; pause = quorumCheckEvery {
		if tick.Sleep(ctx, pause) != nil {
			return false
		}
		s, err := cluster.GetStatus(ctx, new(flotillav1.GetStatusRequest))
		if IsDenied(err) { // Each further check would be recorded as a refusal.
			return false
		}
		if _, noQuorum := report.ConfigTrouble(s); err == nil && noQuorum {
			failedChecks++
		} else {
			failedChecks = 0
		}
	}
	return true
}

// ErrUnknownCall means that the server does not implement the RPC.
var ErrUnknownCall = errors.New("this is a node whose version does not support this command, a port for etcd clients, or another program")

// isUnavailable reports whether err means that the server could not respond, so that another one is worth trying.
func isUnavailable(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled
}

// statusTimeout limits the status request that explains a failure.
const statusTimeout = 2 * time.Second

// explainUnavailable explains why a reachable server could not respond. Most calls need the config group. A status
// request works without that group, and shows whether it is the cause.
func explainUnavailable(ctx context.Context, conn *grpc.ClientConn, server string, err error) error {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	if s, statusErr := flotillav1.NewClusterClient(conn).GetStatus(ctx, new(flotillav1.GetStatusRequest)); statusErr == nil {
		if trouble, _ := report.ConfigTrouble(s); trouble != "" {
			return errors.New(trouble)
		}
	}
	if status.Code(err) == codes.DeadlineExceeded {
		return fmt.Errorf("%s did not answer in time: try again, or see flotilla status", server)
	}
	return fmt.Errorf("%s: %w", server, refusals.Plain(err))
}

// CallSettings is like [Call], for the Settings service.
func CallSettings[Q any](ctx context.Context, c *Client,
	method func(flotillav1.SettingsClient, context.Context, Q, ...grpc.CallOption) (*flotillav1.ClusterSettings, error), request Q,
) (*flotillav1.ClusterSettings, error) {
	return CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewSettingsClient,
		func(ctx context.Context, stub flotillav1.SettingsClient) (*flotillav1.ClusterSettings, error) {
			return method(stub, ctx, request)
		})
}
