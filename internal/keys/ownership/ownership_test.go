package ownership

import (
	"math"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

func TestNames(t *testing.T) {
	id := NewID([RandomBytes]byte{1}).WithUser("a}{\x00")
	for _, c := range []struct {
		name      []byte
		of, other func([]byte) (ID, bool)
	}{{id.Lease(), OfLease, OfRoster}, {id.Roster(), OfRoster, OfLease}} {
		got, ok := c.of(c.name)
		if _, isOther := c.other(c.name); got != id || !ok || isOther || got.User() != "a}{\x00" {
			t.Errorf("%q has the ID %q (%v), and is of the other kind: %v", c.name, got, ok, isOther)
		}
		if !keyname.IsHidden(c.name) || keyname.IsAncillary(c.name) {
			t.Errorf("%q must be hidden, and treated like a key", c.name)
		}
		for n := range len(c.name) - len(id.User()) {
			if _, ok := c.of(c.name[:n]); ok {
				t.Errorf("%q counts as the name of a record", c.name[:n])
			}
		}
	}
}

func TestMarks(t *testing.T) {
	// Stored keys have marks, so the mark of an ID must never change.
	if mark := ID("{0123456789abcdef0123456789abcdef}default").Mark(); mark != 206746174867038 || !IsMark(mark) {
		t.Errorf("the mark is %d", mark)
	}
	for _, year := range []int{1, 1970, 2100, 8000, 8101, 8660, 9000, 9999} {
		if IsMark(time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()) {
			t.Errorf("the year %d counts as a mark", year)
		}
	}
	if IsMark(math.MaxInt64) {
		t.Error("the highest expiry counts as a mark")
	}
}
