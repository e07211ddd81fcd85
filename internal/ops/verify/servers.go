package verify

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// statusTimeout bounds the wait for one server's status.
const statusTimeout = 10 * time.Second

// servers holds the connections to the nodes that Run may call. Its status method must not run concurrently with
// checks.
type servers struct {
	conns []grpc.ClientConnInterface
	// current is the index of the connection in use.
	current int
	// cluster is the cluster ID from the first status. Other addresses may lead to another cluster, for example through
	// a tunnel.
	cluster string
}

func (s *servers) verifier() flotillav1.VerifierClient {
	return flotillav1.NewVerifierClient(s.conns[s.current])
}

// status asks the servers in turn, and selects the first that responds for later calls. A server that cannot reach the
// config group may be cut off, so it is selected only as a last resort.
func (s *servers) status(ctx context.Context) (best *flotillav1.ClusterStatus, failure error) {
	failure = errors.New("no node answers")
	for i, first := 0, s.current; i < len(s.conns) && (best == nil || best.Verification.GetPartial()); i++ {
		index := (first + i) % len(s.conns)
		callCtx, cancel := context.WithTimeout(ctx, statusTimeout)
		answer, err := flotillav1.NewClusterClient(s.conns[index]).GetStatus(callCtx, new(flotillav1.GetStatusRequest))
		cancel()
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case isRefusal(err) && best == nil:
			return nil, err
		case err != nil:
			failure = errors.New("no node answers: " + status.Convert(err).Message())
		case s.cluster != "" && s.cluster != answer.ClusterId:
		case best == nil || !answer.Verification.GetPartial():
			best = answer
			s.cluster = answer.ClusterId
			s.current = index
		}
	}
	if best == nil {
		return nil, failure
	}
	return best, nil
}

// isRefusal reports whether all further calls would fail in the same way.
func isRefusal(err error) bool {
	return status.Code(err) == codes.PermissionDenied || status.Code(err) == codes.Unauthenticated
}
