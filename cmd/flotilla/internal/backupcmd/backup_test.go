package backupcmd

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

func TestParseDays(t *testing.T) {
	for text, want := range map[string]time.Duration{"": 0, "30d": 720 * time.Hour, "12h": 12 * time.Hour, "d": -1, "-1d": -1, "1.5d": -1, "week": -1} {
		got, err := parseDays(text)
		wronglyAccepted := want < 0 && err == nil
		wronglyParsed := want >= 0 && (err != nil || got != want)
		if wronglyAccepted || wronglyParsed {
			t.Errorf("%q: got %v, %v; want %v, or an error if that is negative", text, got, err, want)
		}
	}
}

// TestListBackups checks that the list shows the gaps of an archive.
func TestListBackups(t *testing.T) {
	// group returns a group with the log entries in (after, last]. stateBytes is 0 in the records of an archive.
	group := func(after, last uint64, stateBytes int64) []backup.Group {
		return []backup.Group{{ID: 2, Index: after, After: after, Last: last, State: repository.Stream{Bytes: stateBytes}}}
	}
	list := listBackups([]*backup.Record{
		{Name: "monday", Cut: 1000, Groups: group(10, 20, 1)},
		{Name: "log-1", Cut: 2000, Groups: group(20, 30, 0)},
		{Name: "tuesday", Cut: 3000, Groups: group(50, 60, 1)},
		{Name: "wednesday", Cut: 5500, Groups: group(70, 80, 1)},
		{Name: "log-2", Cut: 6000, Groups: group(80, 90, 0)},
	})
	var out strings.Builder
	if err := printBackups(&out, list); err != nil {
		t.Fatal(err)
	}
	want := `NAME       TIME                      SIZE  STORED  GROUPS
monday     1970-01-01T00:00:01.000Z  0 B   0 B     1
tuesday    1970-01-01T00:00:03.000Z  0 B   0 B     1
wednesday  1970-01-01T00:00:05.500Z  0 B   0 B     1

ANY TIME FROM             UNTIL                     MISSING
1970-01-01T00:00:01.000Z  1970-01-01T00:00:02.000Z  -
1970-01-01T00:00:05.500Z  1970-01-01T00:00:06.000Z  3.5s
`
	if out.String() != want {
		t.Errorf("%s\nwant:\n%s", out.String(), want)
	}
}
