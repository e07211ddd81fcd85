package statestore

import (
	"bytes"
	"testing"
)

func TestAKeyIterReadsNoBlobFile(t *testing.T) {
	const keyCount, blobBytes, inlineBytes = 100, 50_000, 1000
	loadTest(t, func(l *loadRig) {
		// Every second value is small enough to stay in the table.
		l.load(2 /* group */, keyCount, func(n int) []byte { return noise([]int{blobBytes, inlineBytes}[n%2])(n) })
		l.must(l.Flush())
		l.reopen()
		l.commit(2 /* group */, func(b *Batch) { b.Set(numberedKey(keyCount), []byte("buffered")) })
		view, err := l.Replica(key(2, 1)).View()
		l.must(err)
		defer view.Close()
		before := l.disk.ReadBytes.Load()
		it, n := view.NewKeyIter(nil, nil), 0
		for ok := it.First(); ok; ok = it.Next() {
			isInline := it.TableBytes() > inlineBytes
			if !bytes.Equal(it.Key(), numberedKey(n)) || it.Value() != nil || isInline != (n%2 == 1) {
				t.Errorf("key %d is %s, with a value of %d bytes, and %d in the table", n, it.Key(), len(it.Value()), it.TableBytes())
			}
			n++
		}
		l.must(it.Close())
		if n != keyCount+1 {
			t.Errorf("found %d keys, want %d", n, keyCount+1)
		}
		l.wantAtMost("bytes read", int(l.disk.ReadBytes.Load()-before), keyCount*blobBytes/10)
	})
}
