package admitrpc

import (
	"context"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

// Arrival is the memory of a request above admit.AllowanceMax, from its first byte until it has a reservation. Its
// errors are Refusals. It must not be used concurrently.
type Arrival struct {
	call   *Call
	upload *admit.Upload
	// length is the length of the request, or an upper bound.
	length int
}

// BeginArrival releases the memory of the previous request, and begins one that has at most the given length. The
// caller must end the result.
func (c *Call) BeginArrival(length int) (*Arrival, error) {
	c.Release()
	if err := c.conn.owner.CheckRequest(length + unaryOverheadBytes); err != nil {
		return nil, Refusal(err)
	}
	return &Arrival{call: c, upload: c.conn.owner.BeginUpload(), length: length}, nil
}

// Extend waits until the given number of bytes of the request may be in memory.
func (a *Arrival) Extend(bytes int) error {
	if a.upload.TryExtend(bytes, a.length) {
		return nil
	}
	return waitReserved(a.call, a.call.conn.owner, a.length, a.call.bufferedBytes(a.length), func(ctx context.Context) error {
		return a.upload.Extend(ctx, bytes, a.length)
	})
}

// Admit waits for the reservation of the request, which has arrived with the given length. The call then holds it.
func (a *Arrival) Admit(length int) error {
	c := a.call
	bytes := (length+unaryOverheadBytes)*admit.RequestCopies - min(a.upload.Finish(), length)
	reservation, err := take(c, c.conn.owner, bytes, c.bufferedBytes(0))
	c.hold(grant{reservation: reservation})
	return err
}

// End makes room for other requests to arrive. It accepts a nil receiver.
func (a *Arrival) End() {
	if a != nil {
		a.upload.End()
	}
}
