package top

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

const (
	// IntervalMin and IntervalMax bound the duration of a sample.
	IntervalMin, IntervalMax = 100 * time.Millisecond, time.Minute
	// RowsMax limits the users and the clients that a sample has for each sort order.
	RowsMax = 200
	// samplesMax limits the samples in progress, because each takes memory for every connection.
	samplesMax = 8
)

// Server is the Clients service of a node.
type Server struct {
	flotillav1.UnimplementedClientsServer
	gate  *admit.Gate
	slots chan struct{}
}

// NewServer returns a server that samples the clients of a gate, which is a node's admission control.
func NewServer(gate *admit.Gate) *Server {
	return &Server{gate: gate, slots: make(chan struct{}, samplesMax)}
}

// SampleClients implements flotillav1.ClientsServer.
func (s *Server) SampleClients(ctx context.Context, r *flotillav1.SampleClientsRequest) (*flotillav1.ClientSample, error) {
	interval := time.Duration(r.GetIntervalMs()) * time.Millisecond
	if interval < IntervalMin || interval > IntervalMax {
		return nil, status.Errorf(codes.InvalidArgument, "the interval is %v: want %v to %v", interval, IntervalMin, IntervalMax)
	}
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	default:
		return nil, status.Errorf(codes.ResourceExhausted, "the node is already taking %d samples", samplesMax)
	}
	sampled, err := s.gate.Sample(ctx, interval)
	if err != nil {
		return nil, status.FromContextError(err).Err()
	}
	total := new(flotillav1.ClientUsage)
	var clients []*flotillav1.ClientUsage
	for client, usage := range sampled {
		u := encode(client, usage)
		add(total, u)
		clients = append(clients, u)
	}
	users := sumBy(clients, func(u *flotillav1.ClientUsage) identity { return identity{user: u.User} })
	stats := s.gate.Stats()
	return &flotillav1.ClientSample{
		MemoryLimitBytes: int64(stats.Limit),
		MemoryUsedBytes:  int64(stats.Heap),
		MemoryFreeBytes:  int64(stats.Free),
		Total:            total,
		Users:            topOfEachOrder(users, RowsMax),
		Clients:          topOfEachOrder(clients, RowsMax),
	}, nil
}

// encode converts the usage of a client to its message. It replaces invalid UTF-8 in the names that clients choose,
// because protobuf would otherwise refuse the whole sample.
func encode(c admit.Client, u admit.Usage) *flotillav1.ClientUsage {
	return &flotillav1.ClientUsage{
		User:          strings.ToValidUTF8(c.User, "\uFFFD"),
		Port:          string(c.Port),
		Host:          c.Host,
		Name:          strings.ToValidUTF8(c.Name, "\uFFFD"),
		Login:         admit.LoginOf(c),
		Requests:      u.Requests,
		Refusals:      u.Refusals,
		ReceivedBytes: u.ReceivedBytes,
		SentBytes:     u.SentBytes,
		WaitedUs:      u.Waited.Microseconds(),
		TimedUs:       admit.TimedOf(u).Microseconds(),
		Connections:   int64(u.Connections),
		Waiting:       int64(u.Waiting),
		HeldBytes:     u.HeldBytes,
	}
}
