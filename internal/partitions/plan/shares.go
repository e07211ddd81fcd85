package plan

import "cmp"

// share is the number of partitions that a worker should have, in proportion to its weight, while it is being computed.
type share struct {
	*worker
	// size is the share so far. It stays between sizeMin and sizeMax.
	size, sizeMin, sizeMax int
}

// shares returns how many partitions each worker should have, which is the goal of balancing. It starts from the present
// numbers (loads), so that few partitions move, and ignores sick ones, which seem to fail anywhere. Workers that leave or
// are being drained get 0. Others keep their load unless takes is true for them.
func (p *planner) shares(takes func(*worker) bool) map[*worker]int {
	pinned := make(map[*worker]int)
	for id := range p.wishes.Pins {
		if id >= 0 && id < len(p.partitions) && !p.history.Troubles[id].IsSick() {
			if w := p.pinnedAt(id); w != nil && w == p.partitions[id].destination() {
				pinned[w]++
			}
		}
	}
	result := make(map[*worker]int, len(p.workers))
	var takers []*share
	// spare counts the partitions that must go to another worker.
	spare := 0
	for id, pt := range p.partitions {
		if pt.destination() == nil && !p.history.Troubles[id].IsSick() {
			spare++
		}
	}
	for _, w := range p.workers {
		switch {
		case !w.stays():
			spare += w.load
		case takes(w):
			// A table that was not planned may have given the worker more than its limit.
			s := &share{worker: w, sizeMin: pinned[w], sizeMax: max(0, w.load+w.room()+len(w.Orders))}
			s.size = min(w.load, s.sizeMax)
			takers, spare = append(takers, s), spare+w.load-s.size
		default:
			result[w] = w.load
		}
	}
	for {
		from, to := extremes(takers)
		if to == nil || (spare == 0 && (from == nil || !isWorthMoving(from, to))) {
			break
		}
		if spare > 0 {
			spare--
		} else {
			from.size--
		}
		to.size++
	}
	for _, s := range takers {
		result[s.worker] = s.size
	}
	return result
}

// extremes returns the share that can best give a partition, and the one that can best take it. Either may be nil.
func extremes(shares []*share) (from, to *share) {
	for _, s := range shares {
		if s.size > s.sizeMin && (from == nil || compareShares(s, s.size, from, from.size) > 0) {
			from = s
		}
		if s.size < s.sizeMax && (to == nil || compareShares(s, s.size+1, to, to.size+1) < 0) {
			to = s
		}
	}
	return from, to
}

// compareShares compares m partitions at a with n at b. In a tie, the worker with the higher affinity counts as emptier.
func compareShares(a *share, m int, b *share, n int) int {
	if order := compareCosts(a.worker, m, b.worker, n); order != 0 {
		return order
	}
	return cmp.Compare(b.affinity, a.affinity)
}

// isWorthMoving reports whether the receiver would have less for its weight than the giver has now. An empty worker also
// wins a tie by its affinity, a hash. Otherwise the oldest worker would keep the only partition of each of its sets.
func isWorthMoving(from, to *share) bool {
	if to.size == 0 {
		return compareShares(to, 1, from, from.size) < 0
	}
	return compareCosts(to.worker, to.size+1, from.worker, from.size) < 0
}
