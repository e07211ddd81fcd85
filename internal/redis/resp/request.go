package resp

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
)

// request is a request of the connection's pipeline, together with the state that is needed to submit it.
type request struct {
	pipeline.Request
	pipe    *pipe
	attempt attempt
	// delay is the time from the first command's arrival to the submit.
	delay time.Duration
	// reservation is the memory that the admission gate has reserved for sending the request again, after its response
	// was dropped for lack of memory.
	reservation *admit.Reservation
	// offer is the response size limit from pool.offer, for a request without a reservation.
	offer int
}

// newRequest allocates a request for a pipeline. requestOf converts the result back to the enclosing request.
func newRequest() *pipeline.Request {
	r := new(request)
	r.Owner = r
	return &r.Request
}

func requestOf(r *pipeline.Request) *request { return r.Owner.(*request) }

// firstSlot returns the slot of the request's earliest command.
func (r *request) firstSlot() *slot { return r.Slot(0).(*slot) }
