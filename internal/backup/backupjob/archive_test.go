package backupjob

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// TestArchiveReport checks that an archive that could not catch up reports the gap.
func TestArchiveReport(t *testing.T) {
	// state and log return the copy of a group, with and without a state. Both have the 10 entries after an index.
	state := func(id, after uint64) backup.Group {
		return backup.Group{ID: id, Index: after, After: after, Last: after + 10, State: repository.Stream{Bytes: 1}}
	}
	log := func(id, after uint64) backup.Group { return backup.Group{ID: id, After: after, Last: after + 10} }
	archived := func(cut int64, groups ...backup.Group) *backup.Record {
		return &backup.Record{Cut: cut, Archived: true, Groups: groups}
	}
	first, next := archived(1000, state(2, 10), state(3, 10)), archived(2000, log(2, 20), log(3, 20))
	separateBackup := &backup.Record{Cut: 5000, Groups: []backup.Group{state(2, 50), state(3, 50)}}
	const missing = "The archive has nothing between 1970-01-01T00:00:02.000Z and 1970-01-01T00:00:0%d.000Z. It continues, and has any time since then"
	for name, test := range map[string]struct {
		records []*backup.Record
		want    string
	}{
		"new":                            {[]*backup.Record{first}, "The archive begins at 1970-01-01T00:00:01.000Z"},
		"new after a backup":             {[]*backup.Record{separateBackup, archived(6000, log(2, 60), log(3, 60))}, "The archive begins at 1970-01-01T00:00:05.000Z"},
		"caught up":                      {[]*backup.Record{first, next, archived(6000, log(2, 30), log(3, 30))}, "The archive continues. It has any time since 1970-01-01T00:00:01.000Z"},
		"caught up in spite of a backup": {[]*backup.Record{first, next, separateBackup, archived(6000, log(2, 30), log(3, 30))}, "The archive continues. It has any time since 1970-01-01T00:00:01.000Z"},
		"log gone":                       {[]*backup.Record{first, next, archived(6000, state(2, 90), state(3, 90))}, fmt.Sprintf(missing, 6)},
		"log of one group gone":          {[]*backup.Record{first, next, archived(6000, state(2, 90), log(3, 30))}, fmt.Sprintf(missing, 6)},
		"continues a backup":             {[]*backup.Record{first, next, separateBackup, archived(6000, log(2, 60), log(3, 60))}, fmt.Sprintf(missing, 5)},
		"continues a backup in part":     {[]*backup.Record{first, next, separateBackup, archived(6000, log(2, 30), log(3, 60))}, fmt.Sprintf(missing, 5)},
	} {
		if got := archiveReport(test.records, test.records[len(test.records)-1]); got != test.want {
			t.Errorf("%s: %q, want %q", name, got, test.want)
		}
	}
}
