package shortcut

import (
	"errors"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/localread"
)

// RoutedLane is a connection's lane of the node's client; see client.Lane.
type RoutedLane interface {
	Submit(request *flotillav1.Request, done func(*flotillav1.Response, error))
	SetSerial()
}

// Lane runs the requests of one Redis connection. It implements resp.Lane.
type Lane struct {
	replicas *Replicas
	routed   RoutedLane
	// isSerial is true if the caller orders its requests itself. Otherwise no read may overtake those in the routed lane.
	isSerial bool
	// hasWriteInDoubt is true once a write has ended with an unknown outcome.
	hasWriteInDoubt atomic.Bool
}

// NewLane returns a lane that passes on to the routed lane whatever the node's replicas do not answer.
func (r *Replicas) NewLane(routed RoutedLane) *Lane { return &Lane{replicas: r, routed: routed} }

// SetSerial is like client.Lane.SetSerial.
func (l *Lane) SetSerial() {
	l.isSerial = true
	l.routed.SetSerial()
}

// TakesFrames tells the Redis port that the lane accepts requests with Request.Frame.
func (l *Lane) TakesFrames() {}

// Submit is like client.Lane.Submit.
func (l *Lane) Submit(request *flotillav1.Request, done func(*flotillav1.Response, error)) {
	if l.isSerial && !l.hasWriteInDoubt.Load() && l.startRead(request, done) {
		return
	}
	l.routed.Submit(request, func(response *flotillav1.Response, err error) {
		if errors.Is(err, client.ErrUnknownOutcome) {
			l.hasWriteInDoubt.Store(true)
		}
		done(response, err)
	})
}

// startRead gives a frame of reads to the node's replica. It returns false if the request must take the usual way.
func (l *Lane) startRead(request *flotillav1.Request, done func(*flotillav1.Response, error)) bool {
	replica, shard := l.replicas.find(request.Frame)
	if replica == nil || request.TimeoutMs == 0 {
		return false
	}
	now := time.Now()
	ok, isTrial := replica.admit(now)
	if !ok {
		return false
	}
	r := &read{lane: l, replica: replica, isTrial: isTrial, began: now, request: request, done: done}
	r.nearby = flotillav1.Request{
		Group:      uint64(replica.group),
		Shard:      uint64(shard),
		Nearby:     true,
		Frame:      request.Frame,
		Owner:      request.Owner,
		ReplyBytes: request.ReplyBytes,
		// The leader gets at least half of the time.
		TimeoutMs: max(min(uint32(localread.ShortTimeout.Milliseconds()), request.TimeoutMs/2), 1),
	}
	r.message[0] = &r.nearby
	l.replicas.node.Submit(r.message[:], r.handleResponse)
	return true
}

// read is a frame that the node's replica is answering.
type read struct {
	lane    *Lane
	replica *replica
	isTrial bool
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
	isAnswered := response.Code == flotillav1.Code_OK
	switch isHealthy := isAnswered || response.LeaderOnly; {
	case !isHealthy:
		r.replica.fail(time.Now(), r.isTrial)
	case r.isTrial:
		r.replica.passTrial()
	}
	if isAnswered {
		r.done(response, nil)
		return
	}
	timeLeftMs := int64(r.request.TimeoutMs) - time.Since(r.began).Milliseconds()
	retry := proto.CloneOf(r.request)
	retry.TimeoutMs = uint32(max(timeLeftMs, 1))
	r.lane.routed.Submit(retry, r.done)
}
