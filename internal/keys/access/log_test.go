package access

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestLogMergesRefusalsThatAreAlike(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var l Log
		r := &Refusal{User: "u", Reason: ReasonKey, Object: "a"}
		l.Add(r, AtTop, "first")
		l.Add(r, InScript, "")
		l.Add(&Refusal{User: "v", Reason: ReasonKey, Object: "a"}, AtTop, "")
		l.Add(&Refusal{User: "u", Reason: ReasonChannel, Object: "a"}, AtTop, "")
		time.Sleep(logMergeTime)
		l.Add(r, AtTop, "second")
		if e := l.Entries(); len(e) != 4 || e[0].Count != 2 || e[0].Client != "second" || !e[0].Last.Equal(time.Now()) {
			t.Errorf("within the time: %+v", e)
		}
		time.Sleep(logMergeTime + 1)
		l.Add(r, AtTop, "")
		if e := l.Entries(); len(e) != 5 || e[0].Count != 1 {
			t.Errorf("after the time: %+v", e)
		}
	})
}

func TestLogIsBounded(t *testing.T) {
	var l Log
	const n = 2 * logEntriesMax
	for i := range n {
		l.Add(&Refusal{User: strings.Repeat("u", 1000), Reason: ReasonAuth, Object: strconv.Itoa(i)}, AtTop, "")
	}
	if e := l.Entries(); len(e) != logEntriesMax || e[0].Object != strconv.Itoa(n-1) || len(e[0].User) != objectBytesMax {
		t.Errorf("%d entries, the first is %+v", len(e), e[0])
	}
	l.Forget()
	if counts := l.Counts(); len(l.Entries()) != 0 || counts[ReasonAuth] != n || counts[ReasonKey] != 0 {
		t.Errorf("after Forget: %d entries, counts %v", len(l.Entries()), counts)
	}
}
