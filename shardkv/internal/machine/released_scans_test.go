package machine

import (
	"fmt"
	"strings"
	"testing"
)

// recordLargeScans applies scans whose pages end at each of the limits in entryPageLimits.
func recordLargeScans(t *testing.T, rec *recording) {
	r := newRig(t)
	r.assignShards(t, epoch, 2)
	rec.raiseLevel(t, r)
	var small []Op
	for i := range 50_001 {
		small = append(small, put(fmt.Sprintf("k%05d", i), ""))
	}
	rec.apply(t, r, plain(0, small...))
	for _, limit := range []uint64{0, 10_001, 50_001} {
		for _, isCount := range []bool{false, true} {
			rec.apply(t, r, plain(0, Op{Kind: OpScan, Span: Span{Limit: limit, CountOnly: isCount}}))
		}
	}
	// These two pairs fill a page exactly.
	rec.apply(t, r, plain(1, put("a", strings.Repeat("v", 512<<10-1)), put("b", strings.Repeat("v", 512<<10-1))))
	for i := range 33 {
		rec.apply(t, r, plain(1, put(fmt.Sprintf("k%02d", i), strings.Repeat("v", 1<<20))))
	}
	rec.apply(t, r, plain(1, scanAll(), get("n")))
	rec.apply(t, r, plain(1, Op{Kind: OpScan, Span: Span{Prefix: []byte("k"), KeysOnly: true}}))
	rec.apply(t, r, plain(2, scanAll())) // The group does not serve it.
}
