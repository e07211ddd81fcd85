package peer

import (
	"sync"
	"time"
)

const (
	// callWait is how long the next call to a peer waits for the previous call to
	// return. Waiting keeps the calls in order, and batches the requests made in
	// the meantime. The wait is limited because a lost call can hang for seconds.
	//
	// A large call adds callWaitPerByte for each byte, which corresponds to 20
	// MB/s. Otherwise a later call could overtake it, and its entries would be
	// sent twice. The total is capped at callWaitMax, far below an election
	// timeout.
	callWait        = 20 * time.Millisecond
	callWaitPerByte = 50 * time.Nanosecond
	callWaitMax     = 200 * time.Millisecond
	// callsMax is how many calls to one peer may be in progress. At the limit
	// nothing is sent to it until one returns. An unreachable peer gets one call
	// with a heartbeat every 120 ms, so the limit is not reached if calls hang
	// for less than half a minute.
	callsMax = 256
	// queuedRequestsMax is how many requests may wait for a call. Beyond it the oldest is
	// dropped, and Raft repairs the loss.
	queuedRequestsMax = 64
)

// deliverMethod is the RPC's name, as passed to Call.
const deliverMethod = "Raft.Deliver"

// lane is the queue of requests for one other peer. Its goroutine sends them
// in batches, one batch for each call.
type lane struct {
	from, to  int
	clientEnd ClientEnd
	stop      chan struct{}
	// onResult handles the result of a call. It is called without a lock.
	onResult func(to int, args *DeliverArgs, reply *DeliverReply, ok bool)
	wake     chan struct{}
	// inFlight is a semaphore that limits the calls in progress.
	inFlight chan struct{}

	// mu guards queue.
	mu    sync.Mutex
	queue []Request
}

func newLane(from, to int, end ClientEnd, stop chan struct{}, onResult func(int, *DeliverArgs, *DeliverReply, bool)) *lane {
	return &lane{
		from: from, to: to, clientEnd: end, stop: stop, onResult: onResult,
		wake:     make(chan struct{}, 1),
		inFlight: make(chan struct{}, callsMax),
	}
}

// send queues r. It never blocks.
func (l *lane) send(r Request) {
	l.mu.Lock()
	l.queue = enqueue(l.queue, r)
	l.mu.Unlock()
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// enqueue adds r. A heartbeat replaces the last queued request if that is a heartbeat of the same term. A snapshot
// replaces any queued snapshot, because the new one is at least as recent.
func enqueue(queue []Request, r Request) []Request {
	if n := len(queue); n > 0 && r.isHeartbeat() && queue[n-1].isHeartbeat() && queue[n-1].Term == r.Term {
		queue[n-1] = r
		return queue
	}
	if r.InstallSnapshot != nil {
		for i := range queue {
			if queue[i].InstallSnapshot != nil {
				queue[i] = r
				return queue
			}
		}
	}
	if len(queue) >= queuedRequestsMax {
		queue = append(queue[:0], queue[1:]...)
	}
	return append(queue, r)
}

func (l *lane) take() []Request {
	l.mu.Lock()
	defer l.mu.Unlock()
	queue := l.queue
	l.queue = nil
	return queue
}

// run makes the calls, each with all requests that wait at that time.
func (l *lane) run() {
	timer := time.NewTimer(callWait)
	defer timer.Stop()
	for {
		select {
		case <-l.wake:
		case <-l.stop:
			return
		}
		select {
		case l.inFlight <- struct{}{}:
		case <-l.stop:
			return
		}
		requests := l.take()
		if len(requests) == 0 {
			<-l.inFlight
			continue
		}
		returned := make(chan struct{})
		go l.call(requests, returned)
		timer.Reset(callWaitFor(requests))
		select {
		case <-returned:
		case <-timer.C:
		case <-l.stop:
			return
		}
	}
}

// callWaitFor returns how long the next call waits at most for a call with
// these requests.
func callWaitFor(requests []Request) time.Duration {
	size := 0
	for i := range requests {
		size += requests[i].bytes()
	}
	return min(callWait+time.Duration(size)*callWaitPerByte, callWaitMax)
}

// call makes one call. Kill does not wait for this goroutine to end, because how long that
// takes depends on the ClientEnd.
func (l *lane) call(requests []Request, returned chan struct{}) {
	args := &DeliverArgs{From: l.from, To: l.to, Requests: requests}
	reply := &DeliverReply{}
	ok := l.clientEnd.Call(deliverMethod, args, reply)
	<-l.inFlight
	l.onResult(l.to, args, reply, ok)
	close(returned)
}
