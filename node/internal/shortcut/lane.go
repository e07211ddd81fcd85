package shortcut

import (
	"errors"
	"math/big"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/localread"
)

// RoutedLane sends a connection's requests the usual way, through the router of the node's own client.
type RoutedLane interface {
	Submit(request *flotillav1.Request, done func(*flotillav1.Response, error))
	ReadTogether(timeout time.Duration, scope snapshot.Scope, read func(*snapshot.Snapshot) error) error
	SetSerial()
}

// Lane runs the requests of one Redis connection. It gives a frame of reads (a batch of small commands for one group)
// straight to this node's replica of that group, and everything else to the RoutedLane. It implements resp.Lane.
type Lane struct {
	replicas *Replicas
	routed   RoutedLane
	// isSerial is true if the caller orders its requests itself. Otherwise no read may overtake those in the routed lane.
	isSerial bool
	// settled is nil until a write ends with an unknown outcome. Each such write replaces it with an empty set.
	settled atomic.Pointer[settledShards]
}

// NewLane returns a lane that passes on to the routed lane whatever the node's replicas do not answer.
func (r *Replicas) NewLane(routed RoutedLane) *Lane { return &Lane{replicas: r, routed: routed} }

// SetSerial declares that the caller orders its requests itself. Only then may reads bypass the router.
func (l *Lane) SetSerial() {
	l.isSerial = true
	l.routed.SetSerial()
}

// ReadTogether implements resp.Lane.
func (l *Lane) ReadTogether(timeout time.Duration, scope snapshot.Scope, read func(*snapshot.Snapshot) error) error {
	return l.routed.ReadTogether(timeout, scope, read)
}

// Submit starts a request, and calls done with its result. A read goes straight to the replica only if the caller orders its
// own requests, and no earlier write with an unknown outcome can still take effect in its shards (they are settled).
func (l *Lane) Submit(request *flotillav1.Request, done func(*flotillav1.Response, error)) {
	replica, shard, commands := l.replicas.find(request.Frame)
	if replica != nil && commands > 1 {
		replica.pipelines.Add(1)
		deliver := done
		done = func(response *flotillav1.Response, err error) {
			replica.pipelines.Add(-1)
			deliver(response, err)
		}
	}
	settled := l.settled.Load()
	mayOvertake := l.isSerial && (settled == nil || settled.covers(request.Frame))
	if replica != nil && mayOvertake && request.TimeoutMs > 0 && l.startRead(replica, shard, request, done) {
		return
	}
	l.routed.Submit(request, func(response *flotillav1.Response, err error) {
		if err == nil && settled != nil {
			settled.add(request.Frame)
		} else if errors.Is(err, client.ErrUnknownOutcome) {
			l.settled.Store(new(settledShards))
		}
		done(response, err)
	})
}

// startRead gives a frame of reads to the node's replica. It returns false if the request must take the usual way.
func (l *Lane) startRead(replica *replica, shard uint32, request *flotillav1.Request, done func(*flotillav1.Response, error)) bool {
	now, attempt := time.Now(), localread.Read{IsSmall: true, Pipelines: replica.pipelines.Load()}
	replica.mu.Lock()
	isAdmitted := replica.state.Admit(now, &attempt)
	replica.mu.Unlock()
	if !isAdmitted {
		return false
	}
	r := &read{lane: l, replica: replica, attempt: attempt, began: now, request: request, done: done}
	r.nearby = flotillav1.Request{
		Group:      uint64(replica.group),
		Shard:      uint64(shard),
		Nearby:     true,
		Frame:      request.Frame,
		Owner:      request.Owner,
		ReplyBytes: request.ReplyBytes,
		TimeoutMs:  uint32(max(attempt.TimeLimit(time.Duration(request.TimeoutMs)*time.Millisecond).Milliseconds(), 1)),
	}
	r.message[0] = &r.nearby
	l.replicas.node.Submit(r.message[:], r.handleResponse)
	return true
}

// read is a frame that the node's replica is answering.
type read struct {
	lane    *Lane
	replica *replica
	attempt localread.Read
	began   time.Time
	// request and done are the arguments of Lane.Submit.
	request *flotillav1.Request
	done    func(*flotillav1.Response, error)

	// nearby is the request for the replica. message holds its address, which saves an allocation.
	nearby  flotillav1.Request
	message [1]*flotillav1.Request
}

// handleResponse delivers the replica's results, or sends the frame the usual way.
func (r *read) handleResponse(response *flotillav1.Response) {
	r.lane.replicas.node.ShareMoment(response.Moment)
	now := time.Now()
	r.replica.mu.Lock()
	r.replica.state.Record(now, r.attempt, response.Code, response.LeaderOnly)
	r.replica.mu.Unlock()
	if response.Code == flotillav1.Code_OK {
		r.done(response, nil)
		return
	}
	timeLeftMs := int64(r.request.TimeoutMs) - now.Sub(r.began).Milliseconds()
	retry := proto.CloneOf(r.request)
	retry.TimeoutMs = uint32(max(timeLeftMs, 1))
	r.lane.routed.Submit(retry, r.done)
}

// settledShards has a bit for each shard in which a lane's writes with unknown outcomes can no longer take effect. The
// router makes sure of that before it runs a later frame; see nodeapi.Lane.SetSerial.
type settledShards struct {
	mu   sync.Mutex
	bits big.Int
}

// add adds the shards of a frame that the router has run.
func (s *settledShards) add(commands []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range frame.Commands(commands) {
		s.bits.SetBit(&s.bits, int(c.Shard), 1)
	}
}

// covers reports whether the set has all shards of a frame.
func (s *settledShards) covers(commands []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range frame.Commands(commands) {
		if s.bits.Bit(int(c.Shard)) == 0 {
			return false
		}
	}
	return true
}
