package usage

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/tally"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// timeMax limits a report, and a sample.
	timeMax = 8 * time.Second
	// replyTime is what a node leaves of its caller's time for the response to arrive.
	replyTime = 500 * time.Millisecond
	// A node makes one sample and reportsMax reports at a time. Further calls wait for up to waitMax.
	reportsMax = 2
	waitMax    = 4 * time.Second
)

// Cluster is what the service needs from the controller.
type Cluster interface {
	GetStatus(context.Context, *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error)
	// Conns returns a connection to each address of another node.
	Conns(raft.NodeID) []grpc.ClientConnInterface
}

// Options configures a Server. All fields are required.
type Options struct {
	Cluster Cluster
	// Map returns the node's latest shard map. It is not nil once Cluster.GetStatus has succeeded.
	Map  func() *shardmap.Map
	Self func() raft.NodeID
	// Sample samples the node's own replicas. It returns soon after ctx has ended.
	Sample func(context.Context, *flotillav1.SampleUsageRequest) *flotillav1.UsageSample
}

// Server implements the Usage service.
type Server struct {
	flotillav1.UnimplementedUsageServer

	options          Options
	reports, samples semaphore
}

// NewServer returns a Server, which does nothing between calls.
func NewServer(o Options) *Server {
	return &Server{options: o, reports: make(semaphore, reportsMax), samples: make(semaphore, 1)}
}

// semaphore limits how many calls run at once. It has an element for each of them.
type semaphore chan struct{}

var errBusy = status.Error(codes.ResourceExhausted, "the node is busy with other requests for usage: try again")

// acquire waits for a turn. The caller must end it with release.
func (s semaphore) acquire(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, waitMax)
	defer cancel()
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return errBusy
	}
}

func (s semaphore) release() { <-s }

// beforeDeadline returns a context that ends after timeMax, or early enough for a reply to the caller.
func beforeDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	timeout := timeMax
	if deadline, ok := ctx.Deadline(); ok {
		left := time.Until(deadline)
		timeout = min(timeout, max(left-replyTime, left/2))
	}
	return context.WithTimeout(ctx, timeout)
}

// checkQuery returns an error if a query exceeds a limit.
func checkQuery(q *flotillav1.GetUsageRequest) error {
	switch {
	case q.GetDatabase() >= keyname.DatabaseCount:
		return status.Errorf(codes.InvalidArgument, "database %d: want 0 to %d", q.GetDatabase(), keyname.DatabaseCount-1)
	case len(q.GetPrefix()) > tally.NameBytesMax:
		return status.Errorf(codes.InvalidArgument, "the prefix has %d bytes: want at most %d", len(q.GetPrefix()), tally.NameBytesMax)
	case q.GetLimit() > tally.LimitMax:
		return status.Errorf(codes.InvalidArgument, "limit %d: want at most %d", q.GetLimit(), tally.LimitMax)
	}
	return nil
}

// GetUsage implements the Usage service.
func (s *Server) GetUsage(ctx context.Context, q *flotillav1.GetUsageRequest) (*flotillav1.UsageReport, error) {
	return s.Measure(ctx, access.CallerOf(ctx).User(), q)
}

// Measure reports on the keys that a user may read. A nil user may read all keys.
func (s *Server) Measure(ctx context.Context, user *access.User, q *flotillav1.GetUsageRequest) (*flotillav1.UsageReport, error) {
	if err := checkQuery(q); err != nil {
		return nil, err
	}
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	if err := s.reports.acquire(ctx); err != nil {
		return nil, err
	}
	defer s.reports.release()
	c := &collection{server: s, query: q, tally: tally.New(q.Limit)}
	if user != nil && !user.ReadsAll() {
		withoutPasswords := access.User{Selectors: user.Selectors}
		c.keyRules = []byte(strings.Join(withoutPasswords.Rules(), "\n"))
	}
	if err := c.run(ctx); err != nil {
		return nil, err
	}
	return c.report(), nil
}

// SampleUsage implements the Usage service.
func (s *Server) SampleUsage(ctx context.Context, r *flotillav1.SampleUsageRequest) (*flotillav1.UsageSample, error) {
	if raft.NodeID(r.NodeId) != s.options.Self() {
		return nil, status.Errorf(codes.Unavailable, "this is not node %d", r.NodeId)
	}
	if err := checkQuery(r.Query); err != nil {
		return nil, err
	}
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	if err := s.samples.acquire(ctx); err != nil {
		return nil, err
	}
	defer s.samples.release()
	return s.options.Sample(ctx, r), nil
}
