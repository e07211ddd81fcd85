package unnamed

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// TestFSIsLikeTheSystems applies random operations to an FS and to a real directory. Files stay open across them, because
// Pebble reads tables that it has removed.
func TestFSIsLikeTheSystems(t *testing.T) {
	parent, realDir := t.TempDir(), t.TempDir()
	fs := must(NewFS(parent))
	defer fs.Close()
	source := rand.NewChaCha8([32]byte{})
	random := rand.New(source)
	randomName := func() string { return fmt.Sprintf("/d/%d", random.IntN(5)) }
	type pair struct{ got, want vfs.File }
	var open []pair
	closeFirst := func() {
		if err := errors.Join(open[0].got.Close(), open[0].want.Close()); err != nil {
			t.Fatal(err)
		}
		if _, err := open[0].got.ReadAt(make([]byte, 1), 0); !errors.Is(err, os.ErrClosed) {
			t.Fatalf("reading a closed file returned %v", err)
		}
		open = open[1:]
	}
	for step := range 600 {
		if err := errors.Join(fs.MkdirAll("/d", 0o700), os.MkdirAll(realDir+"/d", 0o700)); err != nil {
			t.Fatal(err)
		}
		name, other := randomName(), randomName()
		var got, want error
		switch n := random.IntN(20); {
		case n < 7:
			p := pair{must(fs.Create(name, "")), must(vfs.Default.Create(realDir+name, ""))}
			for range random.IntN(4) {
				data := make([]byte, []int{1, extentBytes, random.IntN(2 * extentBytes)}[random.IntN(3)])
				must(source.Read(data))
				must(p.got.Write(data))
				must(p.want.Write(data))
			}
			open = append(open, p)
		case n < 11:
			var p pair
			p.got, got = fs.Open(name)
			if p.want, want = vfs.Default.Open(realDir + name); got == nil && want == nil {
				if !bytes.Equal(must(io.ReadAll(p.got)), must(io.ReadAll(p.want))) || must(fs.Stat(name)).Size() != must(p.want.Stat()).Size() {
					t.Fatalf("step %d: %s has the wrong content or size", step, name)
				}
				open = append(open, p)
			}
		case n < 14:
			got, want = fs.Link(name, other), os.Link(realDir+name, realDir+other)
		case n < 17:
			// Unlike Pebble's file systems, the system's does not rename a file to another of its links.
			if name != other {
				_ = os.Remove(realDir + other)
				if _, err := fs.Stat(name); err != nil {
					_ = fs.Remove(other)
				}
			}
			got, want = fs.Rename(name, other), os.Rename(realDir+name, realDir+other)
		case n < 19:
			got, want = fs.Remove(name), os.Remove(realDir+name)
		default:
			got, want = fs.RemoveAll("/d"), os.RemoveAll(realDir+"/d")
		}
		if (got == nil) != (want == nil) {
			t.Fatalf("step %d: got the error %v, want %v", step, got, want)
		}
		for i, p := range open {
			offset, a := random.Int64N(2*extentBytes), make([]byte, random.IntN(2*extentBytes))
			b := slices.Clone(a)
			n, got := p.got.ReadAt(a, offset)
			m, want := p.want.ReadAt(b, offset)
			if !bytes.Equal(a[:n], b[:m]) || !errors.Is(got, want) {
				t.Fatalf("step %d: open file %d has returned %d bytes and %v, want %d equal ones and %v", step, i, n, got, m, want)
			}
		}
		if len(open) > 3 {
			closeFirst()
		}
	}
	if left := must(os.ReadDir(parent)); len(left) > 0 {
		t.Errorf("a killed process would leave %v", left)
	}
	// At most five names and four open files hold up to six extents each.
	if size := must(fs.space.file.Stat()).Size(); size > 9*6*extentBytes {
		t.Errorf("the file has grown to %d extents, want the space to be reused", size/extentBytes)
	}
	for len(open) > 0 {
		closeFirst()
	}
	if err := fs.RemoveAll("/d"); err != nil || fs.space.freeBytes() != uint64(fs.space.end) {
		t.Errorf("without files, %d of %d bytes are free (%v)", fs.space.freeBytes(), fs.space.end, err)
	}
}
