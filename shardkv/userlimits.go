package shardkv

import (
	"context"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// This file enforces the rate limits of users. A request over the limit waits here, before it is submitted. Its stream is
// still read meanwhile, so that lease renewals, later steps of transactions and probes can pass, and so that a request can
// be refused before its caller times out. A seat is a connection's handle on its user's limits.

// waitingRequestBytes is the memory of a waiting request, besides its encoded size.
const waitingRequestBytes = 1 << 10

// submitWithinLimits is Server.submitAll for a message that has arrived over gRPC.
func submitWithinLimits(
	s *Server, caller access.Caller, all []*flotillav1.Request, done func(*flotillav1.Response), origin *origin, message *messageMemory,
) {
	seat := admitrpc.SeatOf(origin.ctx)
	if !seat.IsLimited() {
		if seat != nil {
			seat.Count(requests.Commands(all...))
		}
		s.submitAll(caller, all, done, origin, message)
		return
	}
	for _, q := range all {
		r := &limitedRequest{server: s, caller: caller, origin: origin, seat: seat, request: q, done: done}
		r.begin(message)
	}
}

// limitedRequest is a request of a user with limits.
type limitedRequest struct {
	server  *Server
	caller  access.Caller
	origin  *origin
	seat    *userlimit.Seat
	request *flotillav1.Request
	done    func(*flotillav1.Response)

	// commands is what the request is charged.
	commands int
	waited   time.Duration
}

func (r *limitedRequest) begin(message *messageMemory) {
	q, seat := r.request, r.seat
	requests.TrimFrame(q, seat.Burst())
	r.commands = requests.Commands(q)
	if id, isClear := requests.ClearID(q); isClear && seat.ContinuesSweep(id, r.server.options.sharding().Shards) {
		r.commands = 0
	}
	seat.Count(r.commands)
	switch exemption := requests.ExemptionOf(seat.User(), q); {
	case exemption == requests.Free:
		r.commands = 0
	case exemption == requests.LaterStep && r.tryPassAsLaterStep():
	case exemption == requests.LockRenewal && seat.TryTakeAhead(r.commands):
	case !seat.TryTake(r.commands):
		message.releaseShare()
		r.wait()
		return
	}
	r.submit(message)
}

// tryPassAsLaterStep lets the step of a transaction pass the waiting requests. It may be charged less than it has
// commands, and must not get more back if it is refused.
func (r *limitedRequest) tryPassAsLaterStep() bool {
	charged, ok := r.seat.TryTakeForLaterStep(r.commands)
	if ok {
		r.commands = charged
	}
	return ok
}

func (r *limitedRequest) submit(message *messageMemory) {
	r.server.submitAll(r.caller, []*flotillav1.Request{r.request}, r.answer, r.origin, message)
}

// wait runs or refuses the request later. It leaves half of the caller's time for running it.
func (r *limitedRequest) wait() {
	q, began := r.request, time.Now()
	patience := min(serverTimeout(q.TimeoutMs)/2, userlimit.WaitMax)
	if deadline, ok := r.origin.ctx.Deadline(); ok {
		patience = max(min(patience, deadline.Sub(began)/2), 1)
	}
	bytes := q.SizeVT()
	turn := userlimit.Request{Commands: r.commands, Bytes: bytes + waitingRequestBytes, Patience: patience}
	r.seat.Enqueue(turn, func(err error) {
		r.waited = time.Since(began)
		if err != nil {
			r.done(&flotillav1.Response{Id: q.Id, Code: flotillav1.Code_BUSY, Message: err.Error(), Refusal: refusals.Detail(refusals.Limited)})
			return
		}
		if r.origin.hasEnded() {
			// The caller has given up, so its turn goes to the next request.
			r.answer(&flotillav1.Response{Id: q.Id, Code: flotillav1.Code_BUSY})
			return
		}
		waitedMs := uint32(r.waited.Milliseconds())
		if q.TimeoutMs > waitedMs {
			q.TimeoutMs -= waitedMs
		}
		q.PatienceMs -= min(q.PatienceMs, waitedMs)
		r.submitWithMemory(bytes)
	})
}

// submitWithMemory replaces the reservation that the request has given up, and submits it.
func (r *limitedRequest) submitWithMemory(bytes int) {
	if bytes <= smallMessageBytes {
		r.submit(nil)
		return
	}
	submit := func(reservation *admit.Reservation) {
		message := &messageMemory{release: reservation.End}
		message.requests.Store(1)
		r.submit(message)
	}
	if reservation, ok := r.origin.client.TryTake(bytes * admit.RequestCopies); ok {
		submit(reservation)
		return
	}
	go func() { // The goroutine ends with the stream, or with the request's time.
		ctx, cancel := context.WithTimeout(r.origin.ctx, serverTimeout(r.request.TimeoutMs))
		defer cancel()
		reservation, err := admitrpc.Take(ctx, bytes*admit.RequestCopies)
		if err != nil {
			refusal := r.server.notAdmitted(err)
			refusal.Id = r.request.Id
			r.answer(refusal)
			return
		}
		submit(reservation)
	}()
}

// answer passes a response on. It gives back the charge for commands that the client will send again.
func (r *limitedRequest) answer(response *flotillav1.Response) {
	if response.WaitCheck == nil {
		r.seat.GiveBack(r.commands - requests.CommandsRun(response, r.commands))
		response.LimitedUs = uint64(r.waited.Microseconds())
	}
	r.done(response)
}
