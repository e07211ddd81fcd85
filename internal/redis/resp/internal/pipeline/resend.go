package pipeline

import (
	"cmp"
	"slices"
)

// A command whose request has had no effect waits again in its old position, so no later one overtakes it.

// retry is what a command has learned from such requests.
type retry struct {
	// droppedBytes is the command's share of a response that was dropped for lack of memory.
	droppedBytes int
	// avoidsFrame is true if a frame may have been the cause.
	avoidsFrame bool
	// endsRequest is true if no later command may travel with this one.
	endsRequest bool
	// isHot is true if other clients probably keep writing one of its keys; see hotkeys.go.
	isHot bool
	// isInRecent is true once hotKeys.findRecurring has seen the command, and recurs if it had seen its key before.
	isInRecent, recurs bool
}

// divide makes the commands of r travel in about the given number of requests, which are no frames.
func (r *Request) divide(pieces int) {
	for piece := range slices.Chunk(r.commands, (len(r.commands)+pieces-1)/pieces) {
		for _, c := range piece {
			c.avoidsFrame = true
		}
		piece[len(piece)-1].endsRequest = true
	}
}

// divideDropped prepares the commands of r for fetching a dropped response again. Small pieces let the caller fetch the next
// reply without also fetching many others.
func (r *Request) divideDropped(a *Answer) {
	r.divide((a.DroppedBytes + a.PieceBytes - 1) / a.PieceBytes)
	for _, c := range r.commands {
		c.droppedBytes = (a.DroppedBytes + len(r.commands) - 1) / len(r.commands)
	}
}

// DroppedQueue is a queue of requests whose responses were dropped for lack of memory, in the order of their commands. They
// wait for nothing else. The caller pops each of them, and then submits it or passes it to Pipeline.Fail.
type DroppedQueue struct{ requests []*Request }

// Len returns the number of requests in the queue.
func (q *DroppedQueue) Len() int { return len(q.requests) }

// First returns the request with the earliest command. The queue must not be empty.
func (q *DroppedQueue) First() *Request { return q.requests[0] }

// Pop removes and returns the first request.
func (q *DroppedQueue) Pop() *Request {
	r := q.requests[0]
	q.requests[0] = nil
	q.requests = q.requests[1:]
	return r
}

func (q *DroppedQueue) add(r *Request) {
	i, _ := slices.BinarySearchFunc(q.requests, r, func(a, b *Request) int { return cmp.Compare(a.number, b.number) })
	q.requests = slices.Insert(q.requests, i, r)
}
