package machine

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Verify is for tests. It compares a page with a scan of each copy in the same view, which does not use the cache.
func (s *MergedScan) Verify(source MergeSource, got MergedPage) error {
	want, err := s.scanEach(source, got.Next)
	if statestore.IsDamage(err) {
		// The page may be right although a scan fails, because it reads less.
		return nil
	}
	if err != nil {
		return err
	}
	slices.SortFunc(want.Pairs, func(a, b Pair) int { return bytes.Compare(a.Key, b.Key) })
	if s.span.Reverse {
		slices.Reverse(want.Pairs)
	}
	want.Next = got.Next
	hasBadNext := len(got.Next) > 0 && (s.onlyIfAllFit || !s.span.Contains(got.Next))
	if !reflect.DeepEqual(got, want) || got.Count > s.span.Limit || hasBadNext {
		return fmt.Errorf("the merged page of %+v in %v at index %d is %+v, but the shards have %+v", s.span, source.Copies, source.Index, got, want)
	}
	return nil
}

// scanEach returns the keys of the span that come before the key next, or all of them if that is empty.
func (s *MergedScan) scanEach(source MergeSource, next []byte) (all MergedPage, err error) {
	span := s.span
	span.Reverse = false
	switch {
	case len(next) == 0:
	case s.span.Reverse:
		span.Start = append(slices.Clone(next), 0)
	default:
		span.End = next
	}
	for _, c := range source.Copies {
		v := newReadView(source.View, c, source.Time)
		for rest, hasMore := span, true; hasMore; hasMore = len(rest.Start) > 0 {
			result, earliestExpiry, err := v.scan(rest, readPageLimits())
			if err != nil {
				return MergedPage{}, err
			}
			all.Pairs = append(all.Pairs, result.Pairs...)
			all.Count += result.Count
			all.EarliestExpiry = EarlierExpiry(all.EarliestExpiry, earliestExpiry)
			rest.Start = result.Next
		}
	}
	return all, nil
}
