package arch

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const readsPackage = "shardkv/internal/reads"

// eachFileOfReads visits the files that decide about reads, drive them, or evaluate them in a shard's copy.
func eachFileOfReads(t *testing.T, visit func(pkg, file string, source []byte)) {
	files := regexp.MustCompile(`^shardkv/(internal/reads/\w+|read\w*|filtered_scan|internal/machine/(query|view|frame_read|\w+_scan))\.go$`)
	eachFile(t, func(pkg, file string, _ []string) {
		if !files.MatchString(file) || strings.HasSuffix(file, "_test.go") {
			return
		}
		source, err := os.ReadFile(filepath.Join("../..", file))
		if err != nil {
			t.Fatal(err)
		}
		visit(pkg, file, source)
	})
}

// TestOnlyTheSourceLooksUpShardsAndLocks keeps the forms of reads from getting rules of their own.
func TestOnlyTheSourceLooksUpShardsAndLocks(t *testing.T) {
	const owner = readsPackage + "/source.go"
	lookUps := regexp.MustCompile(`\b(ReadShard|EachShard|shardKey|ShardRecord|RecordAt|AppendUnlocked|EachLockedKey|LockOn|[aA]ppendLockKey|kindLock)\b|\.(Cache|owned)\.`)
	isInOwner := false
	eachFileOfReads(t, func(_, file string, source []byte) {
		if use := lookUps.Find(source); file == owner {
			isInOwner = use != nil
		} else if use != nil {
			t.Errorf("%s uses %s: go through Source.open in %s", file, use, owner)
		}
	})
	if !isInOwner {
		t.Errorf("found no use in %s: the check is probably broken", owner)
	}
}

func TestReadsHaveNoGoroutineMutexOrClock(t *testing.T) {
	impurities := regexp.MustCompile(`(?m)"(sync|sync/atomic|time|context|runtime)"|/(multiraft|tick)"|^\s*go |<-|\bchan\b|\.Now\(`)
	isFoundInDriver := false
	eachFileOfReads(t, func(pkg, file string, source []byte) {
		use := impurities.Find(source)
		if use != nil && pkg == readsPackage {
			t.Errorf("%s has %s: return an outcome, and let package shardkv carry it out", file, use)
		}
		isFoundInDriver = isFoundInDriver || use != nil
	})
	if !isFoundInDriver {
		t.Error("found nothing in package shardkv either: the check is probably broken")
	}
}
