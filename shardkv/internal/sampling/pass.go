package sampling

import (
	"bytes"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/tally"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

const (
	// A class that has cost less than smallClassCost is read on after the budget for reading in order is used up. That
	// may take as many reads again, and smallClassTime.
	smallClassCost = 2048
	smallClassTime = 200 * time.Millisecond
	// drawsMin is the number of draws that a pass makes even if it has no time for them.
	drawsMin = 4
	// partCostMin is the least that a part costs. Its block must be read even if all its keys are deleted.
	partCostMin = 32
)

// blockAmount is about the most that one part holds of small keys.
var blockAmount = tally.Amount{Keys: 256, Bytes: 16 << 10}

// pass counts one kind of keys of a group.
type pass struct {
	*group
	selection selection
	// byPages is true in the pass that walks through pages.
	byPages bool
	// stopKeys has the store key from which on each class was not read in order, or nil if it was read completely.
	stopKeys [tally.ClassCount][]byte
}

// run counts the keys. It takes up to cost reads in order, and twice as many for draws. It ends at about the given time.
func (p *pass) run(cost int, end time.Time) error {
	until := func(cost, timeDivisor int) limit {
		return limit{p.meter.cost + cost, time.Now().Add(time.Until(end) / time.Duration(timeDivisor))}
	}
	if err := p.readInOrder(until(cost, 3)); err != nil {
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
	return p.view.WithDrawer(start, p.selection.end(), 2*cost, p.random, wanted, func(drawer *statestore.Drawer) error {
		if !p.byPages {
			return p.estimate(drawer, until(2*cost, 1))
		}
		if err := p.findLargeKeys(drawer, until(cost, 2)); err != nil {
			return err
		}
		return p.estimate(drawer, until(cost, 1))
	})
}

// readInOrder counts keys exactly until about the given limit, and sets stopKeys.
func (p *pass) readInOrder(soft limit) error {
	hard := limit{2*soft.cost - p.meter.cost, soft.time.Add(smallClassTime)}
	c := &cursor{view: p.view, meter: p.meter, selection: p.selection, hi: p.selection.end(), limit: &hard}
	var classCosts [tally.ClassCount]int
	for ok := c.seek(nil); ok; {
		class, costBefore := c.at.class, p.meter.cost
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

// findLargeKeys counts exactly the keys that some draws meet. Later draws skip them.
func (p *pass) findLargeKeys(drawer *statestore.Drawer, l limit) (err error) {
	for !p.meter.hasReached(l) && err == nil {
		err = drawer.Draw(func(lo, hi []byte) error {
			return p.readPart(lo, hi, func(k *key) {
				p.countExactly(k)
				p.found[p.hash(k.name)] = true
			})
		})
	}
	return err
}

// estimate estimates the keys that were not counted exactly.
func (p *pass) estimate(drawer *statestore.Drawer, l limit) error {
	var tree tally.Tree
	var draws, drawsWithKeys, partWeights float64
	drawnBytes := make(map[*shardCopy]float64)
	for ; draws < drawsMin || !p.meter.hasReached(l); draws++ {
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
		if err != nil {
			return err
		}
		drawsWithKeys += float64(min(len(inDraw), 1))
		for c, bytes := range inDraw {
			c.draws++
			drawnBytes[c] += bytes
		}
	}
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
