package archives

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/storage/nodeinfo"
)

// TestArchivesAreRemembered checks that a restarted node keeps its whole log for a known
// archive, until the archive reports again or archiveKeepLogFor has passed. The node must also
// still know how late the archive is.
func TestArchivesAreRemembered(t *testing.T) {
	began := time.Now()
	report := func(cut int64) *flotillav1.KeepLogRequest {
		return &flotillav1.KeepLogRequest{Archive: "a", Cut: cut, Every: 10_000, Logs: []*flotillav1.StoredLog{{Group: 2, Last: uint64(cut)}}}
	}
	tracker := New(nil, nil /* save */)
	if !tracker.update(report(1), began) || tracker.update(report(2), began.Add(time.Second)) {
		t.Error("want the first report of an archive to be saved, and not the second")
	}
	if logs := tracker.Logs(began); len(logs) != 1 || logs[0].After[2] != 2 {
		t.Errorf("the kept logs are %v, want one after index 2", logs)
	}

	restarted := New(tracker.list(), nil /* save */)
	for elapsed, want := range map[time.Duration]int{0: 1, archiveKeepLogFor - time.Minute: 1, archiveKeepLogFor + time.Minute: 0} {
		logs := restarted.Logs(began.Add(elapsed))
		isWrong := func(l nodeinfo.KeptLog) bool { return l.After != nil || l.For > archiveKeepLogFor-elapsed+time.Second }
		if len(logs) != want || slices.ContainsFunc(logs, isWrong) {
			t.Errorf("%v after the restart, the kept logs are %v, want %d whole ones", elapsed, logs, want)
		}
	}
	later := began.Add(5 * time.Minute)
	restarted.update(report(2), later) // The archive is alive, but has stored nothing new.
	if stored := restarted.list()[0].Stored; !stored.Equal(began.Add(time.Second)) {
		t.Errorf("Stored is %v, which is %v after the start, want 1s", stored, stored.Sub(began))
	}
	restarted.update(report(3), later)
	if stored := restarted.list()[0].Stored; !stored.Equal(later) {
		t.Errorf("Stored is %v, which is %v after the start, want 5m", stored, stored.Sub(began))
	}
	if !restarted.update(&flotillav1.KeepLogRequest{Archive: "a", Ended: true}, later) || len(restarted.list()) != 0 {
		t.Error("an archive that has ended is still known")
	}
}

// In TestArchivesOfTheSameName, two machines archive to directories with the same name.
// Neither archive may hide the other.
func TestArchivesOfTheSameName(t *testing.T) {
	began := time.Now()
	report := func(archive string, cut int64) *flotillav1.KeepLogRequest {
		return &flotillav1.KeepLogRequest{Archive: archive, Cut: cut, Every: 10_000, Logs: []*flotillav1.StoredLog{{Group: 2, Last: uint64(cut)}}}
	}
	tracker := New(nil, nil /* save */)
	tracker.update(report("/mnt/b@ckups@1", 100), began)
	tracker.update(report("/mnt/b@ckups@2", 50), began)
	later := began.Add(time.Hour)
	tracker.update(report("/mnt/b@ckups@2", 60), later)
	tracker.update(report("/mnt/other@3", 60), later)
	if logs := tracker.Logs(began); len(logs) != 3 {
		t.Errorf("the kept logs are %v, want three", logs)
	}
	if delays := tracker.Overdue(later); len(delays) != 2 || delays["/mnt/b@ckups"] != time.Hour-10*time.Second || delays["/mnt/other"] != 0 {
		t.Errorf("the delays are %v, want 59m50s for /mnt/b@ckups and 0 for /mnt/other", delays)
	}
	if !tracker.update(&flotillav1.KeepLogRequest{Archive: "/mnt/b@ckups", Ended: true}, later) || len(tracker.list()) != 1 {
		t.Errorf("after the archives at one location have ended, the node knows %v, want only the other one", tracker.list())
	}
}

// TestRoomForArchives checks that the log that is kept for archives never makes a disk
// nearly full.
func TestRoomForArchives(t *testing.T) {
	const gb = 1 << 30
	for _, test := range []struct {
		free, total uint64
		want        int64
	}{
		{free: 0, total: 0, want: gb / 4},
		{free: 50 * gb, total: 100 * gb, want: gb},
		{free: 9 * gb, total: 10 * gb, want: gb / 2},
		{free: 900 * gb, total: 1000 * gb, want: gb},
		{free: 3 * gb, total: 100 * gb, want: gb},
		{free: gb, total: 100 * gb, want: 0},
		{free: gb / 2, total: 100 * gb, want: 0},
		{free: 0, total: 100 * gb, want: 0},
	} {
		if got := LogLimit(test.free, test.total, 1000 /* segments */); got != test.want {
			t.Errorf("%d of %d GB free: %d bytes, want %d", test.free/gb, test.total/gb, got, test.want)
		}
	}
	if got := LogLimit(50*gb, 100*gb, 12 /* segments */); got != 12*LogSegmentBytes {
		t.Errorf("with 12 segments the limit is %d bytes, want their size", got)
	}
	for free := uint64(0); free < 20*gb; free += gb / 4 {
		if room := uint64(LogLimit(free, 100*gb, 1000 /* segments */)); room > 0 && free-room <= disk.ReserveBytes(100*gb) {
			t.Errorf("a limit of %d bytes with %d bytes free would use up the disk's reserve", room, free)
		}
	}
}
