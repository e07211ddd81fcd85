package sampling

import (
	"bytes"
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/tally"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

const (
	// Reading in order goes on beyond its budget for the classes that have cost less than smallClassCost. They get the
	// same number of reads again, and smallClassTime.
	smallClassCost = 2048
	smallClassTime = 200 * time.Millisecond
	// drawsMin is the number of draws that a pass makes even if it has no time for them.
	drawsMin = 8
	// The cheapest of at least forecastCopiesMin copies says whether the others can be read within the budget.
	forecastCopiesMin = 3
	// partCostMin is the least that a part costs. Its block must be read even if all its keys are deleted.
	partCostMin = 32
)

// blockAmount is about the most that one part holds of small keys.
var blockAmount = tally.Amount{Keys: 256, Bytes: 16 << 10}

// pass measures the space that one kind of a group's keys take: the large values, which are stored in pages, or all others.
// It reads in order until its budget is spent, and estimates the rest from draws, which read random parts of about one
// block. A class is a Redis database, or all virtual etcds. A copy is a shard as the group stores it.
type pass struct {
	*group
	selection selection
	// byPages is true in the pass that walks through pages.
	byPages bool
	// stopKeys has the store key from which on each class was not read in order, or nil if it was read completely.
	stopKeys [tally.ClassCount][]byte
}

// run counts the keys. It takes up to cost reads in order, and twice as many for draws. duration is the time for these
// reads. What it takes to prepare the draws comes on top, because that would be wasted without them.
func (p *pass) run(cost int, duration time.Duration) error {
	end := time.Now().Add(duration)
	if err := p.readInOrder(limit{p.meter.cost + cost, end.Add(-duration / 2)}); err != nil {
		return err
	}
	p.selection = p.selection.withClasses(func(class int) bool { return p.stopKeys[class] != nil })
	if len(p.selection.ranges) == 0 {
		return nil
	}
	start := p.selection.end()
	for _, key := range p.stopKeys {
		if key != nil && bytes.Compare(key, start) < 0 {
			start = key
		}
	}
	wanted := func(key []byte) (lo, hi []byte) {
		r, _ := p.selection.from(key)
		return r.lo, r.hi
	}
	duration = max(time.Until(end), duration/2)
	return p.view.WithDrawer(start, p.selection.end(), 2*cost, p.random, wanted, func(drawer *statestore.Drawer) error {
		if !p.byPages {
			return p.estimate(drawer, 2*cost, duration)
		}
		if err := p.findLargeKeys(drawer, cost, duration/2); err != nil {
			return err
		}
		return p.estimate(drawer, cost, duration/2)
	})
}

// readInOrder counts keys exactly until about the given limit, and sets stopKeys.
func (p *pass) readInOrder(soft limit) error {
	hard := limit{2*soft.cost - p.meter.cost, soft.time.Add(smallClassTime)}
	c := &cursor{view: p.view, meter: p.meter, selection: p.selection, hi: p.selection.end(), limit: &hard}
	costMax := soft.cost
	var classCosts [tally.ClassCount]int
	ahead := forecast{costAtCopy: p.meter.cost, copyCostMin: math.MaxInt}
	for ok := c.seek(nil); ok; {
		class, costBefore := c.at.class, p.meter.cost
		if ahead.leastCost(c, p.meter.cost) > costMax {
			soft.cost = 0 // The result cannot become exact, so the time is better spent on draws.
		}
		if classCosts[class] >= smallClassCost && p.meter.hasReached(soft) {
			p.stopKeys[class] = p.startOfKey(c.iter.Key())
			c.selection = c.selection.withClasses(func(other int) bool { return other != class })
			ok = c.seek(p.stopKeys[class])
			continue
		}
		ok = p.step(c, p.countExactly)
		classCosts[class] += p.meter.cost - costBefore
	}
	if c.stopKey != nil {
		for _, r := range c.selection.ranges {
			p.stopKeys[r.class] = p.startOfKey(c.stopKey)
		}
	}
	return c.close()
}

// forecast follows a cursor from copy to copy. Hashing gives all shards about the same keys, and hash tags only add to
// that. So no copy should cost much less than the cheapest one so far.
type forecast struct {
	// copyIndex is the current copy, and costAtCopy is the reading of the meter at its start.
	copyIndex, costAtCopy int
	copyCostMin           int
}

// leastCost returns what the meter will read at least when the cursor ends.
func (f *forecast) leastCost(c *cursor, cost int) int {
	if c.at.copyIndex != f.copyIndex {
		f.copyCostMin = min(f.copyCostMin, cost-f.costAtCopy)
		if c.at.copyIndex > f.copyIndex+1 { // It has passed an empty copy.
			f.copyCostMin = 0
		}
		f.copyIndex, f.costAtCopy = c.at.copyIndex, cost
	}
	if f.copyIndex < forecastCopiesMin {
		return cost
	}
	return f.costAtCopy + f.copyCostMin*(len(c.selection.copies)-f.copyIndex)
}

// step passes the key at a cursor to visit, if it counts in this pass. It then moves to the next key.
func (p *pass) step(c *cursor, visit func(*key)) bool {
	var k key
	var counts bool
	if p.byPages {
		k, counts, c.err = p.ownerAt(c)
	} else {
		k, counts, c.err = p.keyAt(c)
	}
	if counts {
		p.noteLarge(&k)
		visit(&k)
	}
	if p.byPages {
		return c.seek(k.pagesHi)
	}
	return c.err == nil && c.next()
}

// startOfKey returns a copy of a store key. If that is within the pages of a key, it returns where these begin.
func (p *pass) startOfKey(storeKey []byte) []byte {
	if p.byPages {
		storeKey, _ = pagesAround(storeKey)
	}
	return slices.Clone(storeKey)
}

// readPart visits the keys of a drawn part that were not read in order. A key with pages belongs to each part that its
// range of pages overlaps, even if it has no page there: that is what its weight assumes.
func (p *pass) readPart(lo, hi []byte, visit func(*key)) error {
	if p.byPages {
		lo, _ = pagesAround(lo)
		if start, end := pagesAround(hi); !bytes.Equal(start, hi) {
			hi = end
		}
	}
	costBefore := p.meter.cost
	c := &cursor{view: p.view, meter: p.meter, selection: p.selection, hi: hi}
	for ok := c.seek(lo); ok; {
		if stopKey := p.stopKeys[c.at.class]; bytes.Compare(c.iter.Key(), stopKey) < 0 {
			ok = c.seek(slices.MinFunc([][]byte{stopKey, c.at.hi}, bytes.Compare))
		} else {
			ok = p.step(c, visit)
		}
	}
	for p.meter.cost < costBefore+partCostMin {
		p.meter.seek()
	}
	return c.close()
}

// repeat calls draw until the calls have taken the given cost or time, and returns their number. The time of the first
// call does not count, because it reads the indexes.
func (p *pass) repeat(cost int, duration time.Duration, draw func() error) (draws int, err error) {
	l := limit{cost: p.meter.cost + cost}
	for ; err == nil && (draws < drawsMin || !p.meter.hasReached(l)); draws++ {
		if err = draw(); draws == 0 {
			l.time = time.Now().Add(duration)
		}
	}
	return draws, err
}

// findLargeKeys counts exactly the keys that some draws meet. Later draws skip them.
func (p *pass) findLargeKeys(drawer *statestore.Drawer, cost int, duration time.Duration) error {
	_, err := p.repeat(cost, duration, func() error {
		return drawer.Draw(func(lo, hi []byte) error {
			return p.readPart(lo, hi, func(k *key) {
				p.countExactly(k)
				p.found[p.hash(k.name)] = true
			})
		})
	})
	return err
}

// estimate estimates the keys that were not counted exactly.
func (p *pass) estimate(drawer *statestore.Drawer, cost int, duration time.Duration) error {
	var tree tally.Tree
	var drawsWithKeys, partWeights float64
	drawnBytes := make(map[*shardCopy]float64)
	drawCount, err := p.repeat(cost, duration, func() error {
		tree.BeginDraw()
		inDraw := make(map[*shardCopy]float64)
		err := drawer.Draw(func(lo, hi []byte) error {
			partWeight := drawer.Weight(lo, hi)
			partWeights += partWeight
			return p.readPart(lo, hi, func(k *key) {
				weight := partWeight
				if p.byPages {
					weight = drawer.Weight(k.pagesLo, k.pagesHi)
				}
				if weight > 0 {
					p.add(&tree, k, weight)
					inDraw[k.copy] += weight * float64(k.bytes)
				}
			})
		})
		drawsWithKeys += float64(min(len(inDraw), 1))
		for c, bytes := range inDraw {
			c.draws++
			drawnBytes[c] += bytes
		}
		return err
	})
	if err != nil {
		return err
	}
	draws := float64(drawCount)
	tree.Average()
	p.tally.Tree.Merge(&tree)
	for c, bytes := range drawnBytes {
		c.drawnBytes += bytes / draws
	}
	resolution := blockAmount.Times(partWeights / (draws * draws))
	if drawsWithKeys > 0 {
		resolution = tree.Total().Times(1 / drawsWithKeys)
	}
	for _, r := range p.selection.ranges {
		p.tally.Resolutions[r.class] = p.tally.Resolutions[r.class].Max(resolution)
	}
	return nil
}
