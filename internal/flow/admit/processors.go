package admit

import (
	"context"
	"sync"
	"time"
)

// advanceCharge is the processor time that a read is charged before it runs. The rest is charged when the read
// ends.
const advanceCharge = time.Millisecond

// processors limits how many long reads run at the same time. Costs in its queue are in microseconds.
type processors struct {
	queue   queue
	running int
}

// Turn waits for one of the node's processors, for a read that takes long. Owners that have used less time go first.
// The caller must call the returned function, and must not wait for memory before that. The error is ErrBusy. The wait
// ends with ctx or the connection.
func (o *Owner) Turn(ctx context.Context) (end func(), err error) {
	if o == nil {
		return func() {}, nil
	}
	g := o.gate
	w := newWaiter(o, int(advanceCharge.Microseconds()))
	g.mu.Lock()
	g.processors.queue.push(w, o.Tag().user(), &o.processorFlow)
	g.grantProcessors()
	g.mu.Unlock()
	if err := g.await(ctx, &g.processors.queue, w); err != nil {
		return nil, err
	}
	began := time.Now()
	return sync.OnceFunc(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		o.processorFlow.charge(int(max(time.Since(began)-advanceCharge, 0).Microseconds()))
		g.processors.running--
		g.grantProcessors()
	}), nil
}

func (g *Gate) grantProcessors() {
	p := &g.processors
	for p.queue.length > 0 && p.running < g.options.Cores {
		w := p.queue.head()
		p.queue.serve(w)
		p.running++
		w.finishWait(nil)
	}
}
