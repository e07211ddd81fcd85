package resp

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
)

// This file decides when a command has the memory to run. Each connection may use a small allowance freely. Beyond that, a
// command needs a grant: memory reserved at the node's admission gate (package admit). If none is available at once, the
// connection first finishes its earlier commands, so that it holds no reserved memory while it waits. That also brings a
// deep pipeline of small commands back within the allowance: if memory is short, it slows down, but does not fail.
//
// A command above admit.AllowanceMax gets its grant only when it has arrived completely. Until then its memory is reserved
// step by step, by an admit.Upload.
//
// A command's weight is the memory that it needs, and a connection's share is the most that it may hold. Functions return a
// fault, which is the text of a Redis error reply, or "" on success.

// memoryWaitMax is how long a large command or reply waits for memory before it is refused.
const memoryWaitMax = time.Minute

// demand is the memory that a command needs.
type demand struct {
	// received is the number of bytes of the command that have arrived.
	received int
	// weight is the memory that the command is known to need; see weigh.
	weight int
	// uploaded is the number of received bytes that an upload covers, if the command is complete.
	uploaded int
	// step is set if the command needs no grant yet, but a larger upload.
	step uploadStep
}

// uploadStep holds the arguments of admit.Upload.Extend. Its zero value means that there is no step.
type uploadStep struct {
	upload        *admit.Upload
	bytes, length int
}

// reservationBytes returns the size of the reservation for a grant of the given weight.
func (d demand) reservationBytes(weight int) int { return weight*admit.RequestCopies - d.uploaded }

// gateRequest is a pending request for memory at the admission gate. It waits in its own goroutine, so that the connection can
// react to its client meanwhile.
type gateRequest struct {
	cancel context.CancelFunc
	// finished is true once the result was delivered or is no longer wanted. The pipe's lock guards it.
	finished bool
}

// takeFunc is a method of admit.Owner that waits for a reservation.
type takeFunc func(ctx context.Context, bytes int) (*admit.Reservation, error)

// requestReservation requests a reservation in the background. It calls the function done with p.mu held. It does not
// call done at all if the pipe is abandoned or gateRequest.stop is called first.
func (p *pipe) requestReservation(take takeFunc, bytes int, done func(*admit.Reservation, error)) *gateRequest {
	ctx, cancel := context.WithTimeout(context.Background(), memoryWaitMax)
	request := &gateRequest{cancel: cancel}
	p.background.Go(func() {
		defer cancel()
		reservation, err := take(ctx, bytes)
		p.mu.Lock()
		defer p.mu.Unlock()
		if request.finished || p.abandoned() {
			reservation.End()
			return
		}
		request.finished = true
		done(reservation, err)
		p.reader.Signal()
	})
	return request
}

func (a *gateRequest) stop() {
	a.finished = true
	a.cancel()
}

// admitPartial admits a large command before the rest of it is read. More input may arrive while it waits.
func (p *pipe) admitPartial(d demand) (fault string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if d.step.upload != nil {
		p.replies.grants.unpin()
	}
	return p.admit(d)
}

// admit waits until a command may run. If the command needs a grant, admit pins the grant, that is, keeps it for this
// command. If the command may not run, admit returns an error line: errGivenUp if the connection ends, and errUnread
// if only the client could free memory but reads no replies.
func (p *pipe) admit(d demand) (fault string) {
	switch err := p.replies.owner.CheckRequest(d.weight); {
	case p.abandoned():
		fault = errGivenUp
	case p.clientNotReading:
		fault = errUnread
	case err != nil:
		fault = refusalText(err)
	case !p.tryAdmit(d):
		fault = p.waitForMemory(d)
	}
	if fault != "" {
		p.clientNotReading = fault == errUnread
		p.replies.grants.unpin()
	}
	return fault
}

// tryAdmit is admit without waiting.
func (p *pipe) tryAdmit(d demand) bool {
	grants := &p.replies.grants
	switch {
	case p.isFull(d.received):
		return false
	case d.step.upload != nil:
		return d.step.upload.TryExtend(d.step.bytes, d.step.length)
	case p.replies.isSmall(d.weight):
		return true
	case grants.covers(d.weight):
		grants.pin()
		return true
	case p.rereads.hasWaiting():
		return false
	}
	weight := p.grantSize(d)
	if grants.grow(weight) {
		return true
	}
	reservation, ok := p.replies.owner.TryTake(d.reservationBytes(weight))
	if ok {
		grants.add(reservation, weight)
	}
	return ok
}

// grantSize returns the weight to ask for.
func (p *pipe) grantSize(d demand) int { return max(d.weight, p.replies.owner.Allowance()) }

// isFull reports whether a further command of the given size must wait, because the connection has too many operations
// in progress or would exceed its share of memory. A single command always fits.
func (p *pipe) isFull(bytes int) bool {
	if p.replies.held == 0 && p.order.Ops() == 0 {
		return false
	}
	return p.order.Ops() >= pipeline.OpsMax || p.replies.exceedsShare(bytes)
}

// waitForMemory is the slow path of admit. First it submits the requests that are ready, because answers free memory.
func (p *pipe) waitForMemory(d demand) (fault string) {
	defer p.readAhead()()
	owner := p.replies.owner
	p.replies.grants.unpin()
	var pendingRequest *gateRequest
	isExtending := func() bool { return d.step.upload != nil && pendingRequest != nil && !pendingRequest.finished }
	var inputMemory reservation
	defer func() {
		inputMemory.release(owner)
		if pendingRequest != nil {
			pendingRequest.stop()
		}
	}()
	for {
		p.submitDue()
		if p.replies.exceedsShare(d.received) {
			p.replies.pack()
		}
		switch {
		case p.abandoned():
			return errGivenUp
		case !isExtending() && p.tryAdmit(d):
			return ""
		case p.output == outputStalled && p.replies.incompleteCount == 0:
			return errUnread
		case fault != "" && d.weight > owner.Allowance():
			// Only a large command is refused. A small one, such as MULTI or SELECT, keeps waiting, because later
			// commands may depend on it.
			return fault
		case pendingRequest != nil || p.replies.incompleteCount > 0 || p.isFull(d.received) || !p.mustAsk(d):
		case d.step.upload != nil:
			pendingRequest = p.askForStep(d.step, &fault)
		default:
			if uncovered := d.received - d.uploaded; uncovered > admit.AllowanceMax && inputMemory.fitRequest(owner, uncovered) != "" {
				return errMemoryUsedUp
			}
			pendingRequest = p.askForGrant(d, &fault)
		}
		p.reader.Wait()
	}
}

// mustAsk reports whether a command must queue at the gate. A small command instead waits for the writer to free
// memory, unless the writer is blocked.
func (p *pipe) mustAsk(d demand) bool {
	return p.output != outputFlows || d.weight > p.replies.owner.Allowance()
}

// askForGrant requests a grant in the background. It pins the grant on success, and sets *fault on failure.
func (p *pipe) askForGrant(d demand, fault *string) *gateRequest {
	weight := p.grantSize(d)
	return p.requestReservation(p.replies.owner.TakeEvenIfGone, d.reservationBytes(weight), func(reservation *admit.Reservation, err error) {
		if err != nil {
			*fault = refusalText(err)
			return
		}
		p.replies.grants.add(reservation, weight)
	})
}

// askForStep extends an upload in the background. It sets *fault on failure.
func (p *pipe) askForStep(step uploadStep, fault *string) *gateRequest {
	extend := func(ctx context.Context, bytes int) (*admit.Reservation, error) {
		return nil, step.upload.Extend(ctx, bytes, step.length)
	}
	return p.requestReservation(extend, step.bytes, func(_ *admit.Reservation, err error) {
		if err != nil {
			*fault = refusalText(err)
		}
	})
}

// endGrants releases all grants. The reader must call it before a long wait in the middle of a command.
func (p *pipe) endGrants() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.replies.grants.endAll()
}
