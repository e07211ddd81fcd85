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
		l.Add(r, ContextTopLevel, "first")
		l.Add(r, ContextScript, "")
		l.Add(&Refusal{User: "v", Reason: ReasonKey, Object: "a"}, ContextTopLevel, "")
		l.Add(&Refusal{User: "u", Reason: ReasonChannel, Object: "a"}, ContextTopLevel, "")
		time.Sleep(logMergeTime)
		l.Add(r, ContextTopLevel, "second")
		if e := l.Entries(); len(e) != 4 || e[0].Count != 2 || e[0].Client != "second" || !e[0].Last.Equal(time.Now()) {
			t.Errorf("within logMergeTime the entries are %+v, want 4, with the first one merged", e)
		}
		time.Sleep(logMergeTime + 1)
		l.Add(r, ContextTopLevel, "")
		if e := l.Entries(); len(e) != 5 || e[0].Count != 1 {
			t.Errorf("after logMergeTime the entries are %+v, want a fifth, new entry", e)
		}
	})
}

func TestLogIsBounded(t *testing.T) {
	var l Log
	const n = 2 * logEntriesMax
	for i := range n {
		l.Add(&Refusal{User: strings.Repeat("u", 1000), Reason: ReasonAuth, Object: strconv.Itoa(i)}, ContextTopLevel, "")
	}
	if e := l.Entries(); len(e) != logEntriesMax || e[0].Object != strconv.Itoa(n-1) || len(e[0].User) != objectBytesMax {
		t.Errorf("the log has %d entries and the first is %+v, want logEntriesMax entries, the newest first, with a truncated name", len(e), e[0])
	}
	l.Forget()
	if counts := l.Counts(); len(l.Entries()) != 0 || counts[ReasonAuth] != n || counts[ReasonKey] != 0 {
		t.Errorf("after a reset the log has %d entries and the counts %v, want no entries and unchanged counts", len(l.Entries()), counts)
	}
}
