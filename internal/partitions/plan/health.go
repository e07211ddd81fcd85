package plan

import "slices"

// judgeHealth sets Health and Blocked in all entries.
func (p *planner) judgeHealth() {
	isServing := slices.ContainsFunc(p.workers, func(w *worker) bool { return w.open > 0 })
	hasRoom := slices.ContainsFunc(p.workers, func(w *worker) bool { return w.stays() && w.room() > 0 })
	// These shares include workers that rest or wait for their turn. Otherwise those would count as spares, and be ready.
	var shares map[*worker]int
	if slices.ContainsFunc(p.workers, func(w *worker) bool { return w.Health != Ready && !w.isBusy }) {
		shares = p.shares((*worker).stays)
	}
	for _, w := range p.workers {
		w.Blocked = w.isDraining && !hasRoom && len(w.Partitions) > len(w.Orders)
		// A sick partition speaks against its owner only if no worker can open anything.
		hasFailures := w.hasRest || (len(w.report.Failed) > 0 && !isServing)
		switch {
		case w.isDraining && w.Health == Ready:
		case w.open == 0 && hasFailures:
			// Other loads of a busy worker may still succeed.
			if !w.isBusy {
				w.Health = Failing
			}
		case w.Health == Ready:
		case isServing && !w.isBusy && w.load >= shares[w]:
			w.Health = Ready
		default:
			w.Health = Starting
		}
	}
}
