package partitions

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

// Wishes are an operator's instructions to the workers of a service: drains, which empty a worker, and pins, which tie a
// partition to one. This file edits the one key that holds them. Every worker and caller has a copy, so they are limited.
const (
	// drainsMax limits Wishes.Drained. At the limit, a new drain replaces the oldest whose worker is gone, or is refused.
	drainsMax = 1024
	// pinsMax limits Wishes.Pins. At the limit, a new pin is refused.
	pinsMax = 1024
)

// updatesMax is how often a change of the wishes is tried. An attempt fails only if another change has succeeded, so this
// many commands can run at once.
const updatesMax = 32

// Order is a recorded wish.
type Order struct {
	// Message says what was recorded.
	Message string
	// Await waits until the workers have followed the wish, and returns a text that says so. It is nil if there is nothing
	// to wait for. The context that was given with the wish must not have ended.
	Await func(context.Context, goal.View) (string, error)
}

// update reads the set, lets the function change edit a copy of its wishes, and writes them if they differ. It begins again
// if somebody else has changed them meanwhile. The function change returns the message of the order.
func (s *Set) update(ctx context.Context, change func(*view, *plan.Wishes) (string, error)) (Order, error) {
	for range updatesMax {
		v, err := s.read(ctx, allWorkers)
		if err == nil {
			err = v.wishesError()
		}
		if err != nil {
			return Order{}, err
		}
		wishes := plan.Wishes{Drained: slices.Clone(v.Wishes.Drained), Pins: make(map[int]plan.Pin)}
		maps.Copy(wishes.Pins, v.Wishes.Pins)
		message, err := change(v, &wishes)
		if err != nil {
			return Order{}, err
		}
		if !slices.Equal(wishes.Drained, v.Wishes.Drained) || !maps.Equal(wishes.Pins, v.Wishes.Pins) {
			_, err = s.client.Put(ctx, s.keys.WishesKey(), store.Encode(wishes), client.IfVersion(v.WishesVersion))
		}
		if !errors.Is(err, client.ErrConditionFailed) {
			return Order{Message: message}, err
		}
	}
	return Order{}, fmt.Errorf("others keep changing the drains and pins of set %q: nothing was changed, try again", s.keys)
}

// Drain records that a worker should have no partitions. It refuses if the other workers lack room for them.
func (s *Set) Drain(ctx context.Context, name string) (Order, error) {
	order, err := s.update(ctx, func(v *view, wishes *plan.Wishes) (string, error) { return v.addDrain(wishes, name) })
	if err == nil {
		order.Await = s.newWait(name, func(v *view) (progress, error) { return v.drainProgress(name) }).run
	}
	return order, err
}

func (v *view) addDrain(wishes *plan.Wishes, name string) (message string, _ error) {
	w, message := v.byName[name], fmt.Sprintf("worker %q is being drained", name)
	switch {
	case slices.Contains(wishes.Drained, name):
		return fmt.Sprintf("worker %q is already being drained", name), nil
	case w == nil:
		return "", v.unknownWorkerError(name)
	case v.lackOfRoom(w) != "":
		return "", fmt.Errorf("cannot drain worker %q: %s; start another worker first", name, v.lackOfRoom(w))
	}
	if len(wishes.Drained) >= drainsMax {
		i := slices.IndexFunc(wishes.Drained, func(other string) bool { return v.byName[other] == nil })
		if i < 0 {
			return "", fmt.Errorf("cannot drain worker %q: a set has at most %d drains; undrain a worker first", name, drainsMax)
		}
		message += fmt.Sprintf("; a set has at most %d drains, so that of the absent worker %q was dropped", drainsMax, wishes.Drained[i])
		wishes.Drained = slices.Delete(wishes.Drained, i, i+1)
	}
	wishes.Drained = append(wishes.Drained, name)
	return message, nil
}

// Undrain ends the drain of a worker, which need not be in the set any more.
func (s *Set) Undrain(ctx context.Context, name string) (Order, error) {
	return s.update(ctx, func(v *view, wishes *plan.Wishes) (string, error) {
		wishes.Drained = slices.DeleteFunc(wishes.Drained, func(other string) bool { return other == name })
		switch w := v.byName[name]; {
		case w != nil && w.report.Draining:
			return fmt.Sprintf("worker %q has no drain of an operator now, but its program has called Drain, which cannot be undone", name), nil
		case slices.Contains(v.Wishes.Drained, name):
			return fmt.Sprintf("worker %q is no longer drained", name), nil
		case w == nil:
			return fmt.Sprintf("worker %q has no drain, and is not in the set", name), nil
		}
		return fmt.Sprintf("worker %q has no drain", name), nil
	})
}

// Move pins a partition to a worker. Each call makes a new pin, so the worker tries at once, even after a recent failure.
func (s *Set) Move(ctx context.Context, id int, name string) (Order, error) {
	m := &move{id: id, worker: name}
	order, err := s.update(ctx, func(v *view, wishes *plan.Wishes) (_ string, err error) {
		if err := v.addPin(wishes, id, name); err != nil {
			return "", err
		}
		w := v.byName[name]
		m.number, m.process, m.hasOldFailure = wishes.Pins[id].Number, w.report.Process, slices.Contains(w.report.Failed, id)
		if m.reports == nil {
			m.reports, err = s.client.Watch(ctx, s.keys.ReportKey(name))
		}
		return fmt.Sprintf("partition %d is pinned to worker %q", id, name), err
	})
	if err == nil {
		w := s.newWait(name, m.progress)
		w.pause = m.watchReports
		order.Await = w.run
	}
	return order, err
}

func (v *view) addPin(wishes *plan.Wishes, id int, name string) error {
	if err := v.checkPartition(id); err != nil {
		return err
	}
	w := v.byName[name]
	if w == nil {
		return v.unknownWorkerError(name)
	}
	refuse := func(reason string) error {
		return fmt.Errorf("cannot move partition %d to worker %q: %s", id, name, reason)
	}
	if reason := v.pinRefusal(id, w); reason != "" {
		return refuse(reason)
	}
	delete(wishes.Pins, id)
	if len(wishes.Pins) >= pinsMax {
		return refuse(fmt.Sprintf("a set has at most %d pins; unpin a partition first", pinsMax))
	}
	if awaited := v.countAwaited(wishes.Pins, w); v.slots[id].destination() != w && awaited > 0 && !w.hasRoomFor(awaited+1) {
		return refuse(fmt.Sprintf("other pins fill the worker (MaxPartitions is %d)", w.report.MaxPartitions))
	}
	// The versions keep the number growing if the wishes or the history were deleted.
	highest := max(v.lastPin, v.Version, v.WishesVersion)
	for _, pin := range v.Wishes.Pins {
		highest = max(highest, pin.Number)
	}
	wishes.Pins[id] = plan.Pin{Worker: name, Number: highest + 1}
	return nil
}

// countAwaited counts the partitions that are pinned to a worker, and are not on their way to it yet.
func (v *view) countAwaited(pins map[int]plan.Pin, w *worker) (n int) {
	for id, pin := range pins {
		if pin.Worker == w.Name && v.has(id) && v.slots[id].destination() != w {
			n++
		}
	}
	return n
}

// Unpin removes the pin of a partition. The partition stays where it is until the planner has a reason to move it.
func (s *Set) Unpin(ctx context.Context, id int) (Order, error) {
	return s.update(ctx, func(v *view, wishes *plan.Wishes) (string, error) {
		if _, isPinned := wishes.Pins[id]; !isPinned {
			return fmt.Sprintf("partition %d has no pin", id), v.checkPartition(id)
		}
		delete(wishes.Pins, id)
		return fmt.Sprintf("partition %d is unpinned", id), nil
	})
}

// UnpinAll removes all pins.
func (s *Set) UnpinAll(ctx context.Context) (Order, error) {
	return s.update(ctx, func(v *view, wishes *plan.Wishes) (string, error) {
		clear(wishes.Pins)
		return "removed " + phrase.Count(len(v.Wishes.Pins), "pin"), nil
	})
}
