package virtual

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// copiedOwnerTTL is the TTL of owners whose cluster is copied.
const copiedOwnerTTL = 6 * time.Second

// fillWithOwnedKeys writes the ordinary key "first", and owned keys. Both the key list and one key have pages.
func (r *regions) fillWithOwnedKeys() (ownedKeys uint64) {
	kv := r.primary.Client()
	o := mustOwn(r.t, kv, copiedOwnerTTL)
	mustSucceed(r.t, o.Put(r.t.Context(), "first", nil))
	first, err := kv.Get(r.t.Context(), "first")
	mustSucceed(r.t, err)
	// The expiry of the ordinary key is the mark of an owner that does not exist.
	number, _ := ownership.OfMark([]byte("first"), first.Expires.UnixMilli())
	mustRunCommand(r.t, kv, "SET", "first", "v", "PXAT", (number ^ 1).Mark([]byte("first")))
	putOwned(r.t, o, "owned/"+string(bytes.Repeat([]byte("k"), 200)), 40)
	mustSucceed(r.t, o.Put(r.t.Context(), "owned/large", bytes.Repeat([]byte("v"), 300<<10)))
	return 41
}

func TestOwnedKeysEndAfterARestore(t *testing.T) {
	for _, isWhole := range []bool{true, false} {
		t.Run(map[bool]string{true: "whole", false: "some keys"}[isWhole], func(t *testing.T) {
			inRegionsWith(t, 1 /* nodes */, "xxhash", "slots", func(r *regions) {
				t, ctx, kv := r.t, r.t.Context(), r.standby.Client()
				ownedKeys := r.fillWithOwnedKeys()
				r.startArchive(r.primary).stop()
				records, err := backup.LoadRecords(ctx, r.repo())
				mustSucceed(t, err)
				last := records[len(records)-1]
				plan, err := backup.PlanForMoment(records, last.Cut)
				mustSucceed(t, err)
				rebuilt, err := backup.Rebuild(ctx, r.repo(), last.Name, plan, t.TempDir(), nil)
				mustSucceed(t, err)
				defer rebuilt.Close()
				if isWhole {
					contents, err := rebuilt.Load(ctx, backupNodes{r.standby}, nil)
					if uint64(contents.Keys) != ownedKeys+1 || err != nil {
						t.Fatalf("restored %d keys (%v), want %d", contents.Keys, err, ownedKeys+1)
					}
					wait.Within(t, copiedOwnerTTL+sweepAgainMax+ownerEndMax, hasKeys(t, kv, "first"))
					return
				}
				// The keys of the cluster's own owners are no obstacle.
				o := mustOwn(t, kv, time.Minute)
				mustSucceed(t, o.Put(ctx, "live", nil))
				// But one that the restore would replace stops it before it has written anything.
				mustSucceed(t, o.Put(ctx, "first", nil))
				_, err = rebuilt.LoadKeys(ctx, backup.LiveRestore{}, backupNodes{r.standby}, nil)
				if message := fmt.Sprint(err); !strings.Contains(message, "(it differs)") || strings.Contains(message, "may have written") {
					t.Errorf("a restore over an owned key returned %v, want a refusal before any write", err)
				}
				// So does an ordinary key that is not in the backup, whatever its expiry.
				mustRunCommand(t, kv, "RENAME", "first", "far")
				mustRunCommand(t, kv, "PEXPIREAT", "far", year8500)
				if _, err = rebuilt.LoadKeys(ctx, backup.LiveRestore{}, backupNodes{r.standby}, nil); !strings.Contains(fmt.Sprint(err), `"far"`) {
					t.Errorf("a restore beside a key that expires in the year 8500 returned %v, want a refusal", err)
				}
				mustRunCommand(t, kv, "DEL", "far")
				counts, err := rebuilt.LoadKeys(ctx, backup.LiveRestore{}, backupNodes{r.standby}, nil)
				if want := (backup.Contents{Keys: 1, Bytes: int64(len("first") + len("v"))}); counts.Missing != want || err != nil {
					t.Errorf("restored %+v (%v), want %+v", counts, err, want)
				}
				mustSucceed(t, hasKeys(t, kv, "first", "live")())
			})
		})
	}
}

func TestOwnedKeysEndAfterATakeOver(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, kv := r.t, r.standby.Client()
		r.startFollowing()
		ownedKeys := r.fillWithOwnedKeys()
		ended := mustOwn(t, r.primary.Client(), copiedOwnerTTL)
		putOwned(t, ended, "ended/", 8)
		r.waitCaughtUp()
		mustSucceed(t, ended.Close(t.Context()))
		r.waitCaughtUp()
		frozenAt := time.Now()
		r.freeze()
		mustSucceed(t, r.takeOver(false /* acceptLoss */).wait())
		n, err := kv.Count(t.Context())
		mustSucceed(t, err)
		t.Logf("%v after the freeze, the new cluster has %d keys", time.Since(frozenAt), n)
		if mustLast := time.Since(frozenAt) < copiedOwnerTTL/2; n > ownedKeys+1 || (mustLast && n <= ownedKeys) {
			t.Errorf("want %d keys", ownedKeys+1)
		}
		wait.Within(t, copiedOwnerTTL+sweepAgainMax+ownerEndMax, hasKeys(t, kv, "first"))
	})
}

func TestAnExportOmitsOwnedKeys(t *testing.T) {
	server := redistest.Start(t)
	inRegions(t, 1 /* nodes */, func(r *regions) {
		r.fillWithOwnedKeys()
		r.startArchive(r.primary)
		r.freeze()
		mustSucceed(r.t, r.startExport(server, func() {}).wait())
		if keys := server.Do(r.t, "KEYS", "*"); keys != "*1\r\n$5\r\nfirst\r\n" {
			r.t.Errorf("the server has the keys %.200q, want only the key \"first\"", keys)
		}
	})
}
