package main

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
	"github.com/flotilla-kv/flotilla/internal/base/orders"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// askTimeout bounds a call to the cluster, with all attempts at different servers.
const askTimeout = 10 * time.Second

// ask sends a request to the servers in --server in turn until one answers. A refusal is an
// answer too.
func ask[Q, A any](ctx context.Context, g *globals, call func(flotillav1.ClusterClient, context.Context, Q, ...grpc.CallOption) (A, error), request Q) (A, error) {
	return askService(ctx, g, g.askShare(), flotillav1.NewClusterClient, func(ctx context.Context, cluster flotillav1.ClusterClient) (A, error) {
		return call(cluster, ctx, request)
	})
}

// askShare is the time that each server in --server gets. It is at least a third, because some orders take seconds.
func (g *globals) askShare() time.Duration {
	return askTimeout / time.Duration(min(1+strings.Count(g.server, ","), 3))
}

// askAccess is ask for the Access service.
func askAccess[Q, A any](ctx context.Context, g *globals, call func(flotillav1.AccessClient, context.Context, Q, ...grpc.CallOption) (A, error), request Q) (A, error) {
	answer, err := askService(ctx, g, g.askShare(), flotillav1.NewAccessClient, func(ctx context.Context, c flotillav1.AccessClient) (A, error) {
		return call(c, ctx, request)
	})
	if errors.Is(err, errUnknownCall) {
		server, _, _ := strings.Cut(err.Error(), ": ")
		err = fmt.Errorf("%s does not know users: they need release 0.3.0 or later on all nodes, and flotilla upgrade finish", server)
	}
	return answer, err
}

// askService runs question against the servers of any service, each of which gets a share of the time.
func askService[T, C any](ctx context.Context, g *globals, share time.Duration, service func(grpc.ClientConnInterface) C, question func(context.Context, C) (T, error)) (T, error) {
	asking, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var answer, none T
	var refusal, last error // last: from a server that was reached but could not answer
	answered := false
	stamp := orders.New() // if the question is an order, it takes effect once, whichever servers get it
	missing, err := g.eachServer(asking, func(server string, conn *grpc.ClientConn) bool {
		a, err := askOne(asking, conn, share, service, func(ctx context.Context, c C) (T, error) {
			return orders.Send(ctx, stamp, func(ctx context.Context) (T, error) { return question(ctx, c) })
		})
		switch {
		case err == nil:
			answer, answered = a, true
		case isNoAnswer(err):
			last = noAnswer(ctx, conn, server, err)
			return false
		case status.Code(err) == codes.Unimplemented || strings.Contains(err.Error(), "unexpected HTTP status code"):
			refusal = fmt.Errorf("%s: %w: %s", server, errUnknownCall, status.Convert(err).Message())
		default:
			refusal = errors.New(status.Convert(err).Message())
		}
		return true
	})
	switch {
	case answered:
		return answer, nil
	case refusal != nil:
		return none, refusal
	case last != nil:
		return none, last
	case err != nil:
		return none, err
	}
	return none, noServer(missing)
}

// A server that cannot reach the config group retries until the deadline. So the command
// checks itself, from quorumFirst on, whether that group has a quorum. Nodes may be slow to
// report, so only quorumLooks checks in a row without quorum count.
const (
	quorumFirst = 2 * time.Second
	quorumAgain = 500 * time.Millisecond
	quorumLooks = 2
)

// askOne asks one server, and gives up early if the config group has no quorum.
func askOne[T, C any](ctx context.Context, conn *grpc.ClientConn, timeout time.Duration, service func(grpc.ClientConnInterface) C, question func(context.Context, C) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var looking sync.WaitGroup
	looking.Go(func() {
		if awaitNoQuorum(ctx, flotillav1.NewClusterClient(conn)) {
			cancel()
		}
	})
	answer, err := question(ctx, service(conn))
	cancel()
	looking.Wait()
	return answer, err
}

// awaitNoQuorum returns true when the config group has no quorum, and false when ctx ends.
func awaitNoQuorum(ctx context.Context, cluster flotillav1.ClusterClient) bool {
	lost := 0
	for pause := quorumFirst; lost < quorumLooks; pause = quorumAgain {
		if tick.Sleep(ctx, pause) != nil {
			return false
		}
		s, err := cluster.GetStatus(ctx, new(flotillav1.GetStatusRequest))
		if isDenied(err) { // each further look would be recorded as a refusal
			return false
		}
		if _, noQuorum := report.ConfigTrouble(s); err == nil && noQuorum {
			lost++
		} else {
			lost = 0
		}
	}
	return true
}

// errUnknownCall means that the server does not know the RPC.
var errUnknownCall = errors.New("this is a node whose version does not support this command, or another program")

// isNoAnswer reports whether another server may be able to answer. Otherwise err is a refusal.
func isNoAnswer(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled
}

// statusTimeout bounds the search for the reason of a failure.
const statusTimeout = 2 * time.Second

// noAnswer says why a server that was reached could not answer. Most calls need the config
// group. The status does not, and shows whether that group is the reason.
func noAnswer(ctx context.Context, conn *grpc.ClientConn, server string, err error) error {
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
	return fmt.Errorf("%s: %s", server, status.Convert(err).Message())
}
