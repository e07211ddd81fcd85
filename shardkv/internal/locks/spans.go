package locks

import "slices"

// heldSpan is an element of Holder.Spans. The state machine lets several transactions lock a span, but the table lets
// them take turns. Otherwise a write in the span could wait for ever.
type heldSpan[H, W any] struct {
	Span
	holder *Holder[H, W]
}

func (t *Table[H, W]) holdSpans(h *Holder[H, W]) {
	for _, s := range h.Spans {
		t.heldSpans[s.Shard] = append(t.heldSpans[s.Shard], heldSpan[H, W]{s, h})
	}
}

func (t *Table[H, W]) releaseSpans(h *Holder[H, W]) {
	for _, s := range h.Spans {
		t.heldSpans[s.Shard] = slices.DeleteFunc(t.heldSpans[s.Shard], func(held heldSpan[H, W]) bool { return held.holder == h })
		if len(t.heldSpans[s.Shard]) == 0 {
			delete(t.heldSpans, s.Shard)
		}
	}
}

// IsInHeldSpan reports whether a key lies in the span of a holder.
func (t *Table[H, W]) IsInHeldSpan(k Key) bool {
	return slices.ContainsFunc(t.heldSpans[k.Shard], func(held heldSpan[H, W]) bool { return held.contains(k) })
}

// holderOfSpanOver returns a holder whose span blocks a request, or nil.
func (t *Table[H, W]) holderOfSpanOver(w *Waiter[H, W]) *Holder[H, W] {
	if len(t.heldSpans) == 0 || w.Mode == Read {
		return nil
	}
	for _, k := range w.Keys {
		for _, held := range t.heldSpans[k.Shard] {
			if held.contains(k) && held.holder.blocks(w) {
				return held.holder
			}
		}
	}
	for _, s := range w.Spans {
		for _, held := range t.heldSpans[s.Shard] {
			if held.overlaps(s) && held.holder.blocks(w) {
				return held.holder
			}
		}
	}
	return nil
}

// touches reports whether a request has a key or a span in s.
func (w *Waiter[H, W]) touches(s Span) bool {
	return slices.ContainsFunc(w.Keys, s.contains) || slices.ContainsFunc(w.Spans, s.overlaps)
}
