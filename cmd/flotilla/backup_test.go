package main

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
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

// TestRateWindowText adds one sample after another to the same window. done and expected are numbers of bytes.
func TestRateWindowText(t *testing.T) {
	now := time.Now()
	p := rateWindow{{at: now}}
	for _, x := range []struct {
		elapsed        time.Duration
		done, expected int64
		want           string
	}{
		{0, 0, 0, "0 B"},
		{10 * time.Second, 10 << 20, 100 << 20, "10.0 MiB of about 100.0 MiB at 1.0 MiB/s, 1m30s left"},
		{20 * time.Second, 20 << 20, 100 << 20, "20.0 MiB of about 100.0 MiB at 1.0 MiB/s, 1m20s left"},
		{40 * time.Second, 80 << 20, 110 << 20, "80.0 MiB of about 110.0 MiB at 2.3 MiB/s, 13s left"}, // The rate covers the last 30 seconds.
		{45 * time.Second, 120 << 20, 110 << 20, "120.0 MiB at 3.1 MiB/s"},
		{100 * time.Second, 120 << 20, 200 << 20, "120.0 MiB of about 200.0 MiB"}, // There is no rate without progress in the window.
	} {
		if got := p.text(now.Add(x.elapsed), x.done, x.expected); got != x.want {
			t.Errorf("after %v: %q, want %q", x.elapsed, got, x.want)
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

// TestAnArchiveTakesNothingOver checks that archive has no --take-over. With that flag, two services would keep
// taking the location from each other.
func TestAnArchiveTakesNothingOver(t *testing.T) {
	if newBackupArchiveCommand(new(cli.Globals)).Flags().Lookup("take-over") != nil {
		t.Error("archive has the flag --take-over, which belongs to create")
	}
}

// silentCluster is a cluster that does not respond.
type silentCluster struct{}

func (silentCluster) Map(context.Context) (*shardmap.Map, error) {
	return nil, errors.New("no node answers")
}
func (silentCluster) Conn(string) (grpc.ClientConnInterface, error) { return nil, nil }
