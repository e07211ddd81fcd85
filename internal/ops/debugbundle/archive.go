package debugbundle

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"io"
	"sync"
	"time"
)

// archive writes files to a gzipped tar. It is safe for concurrent use.
type archive struct {
	mu   sync.Mutex // mu guards the fields below.
	gzip *gzip.Writer
	tar  *tar.Writer
	// err is the first error. Nothing is written after it.
	err error
}

func newArchive(w io.Writer) *archive {
	compressor := gzip.NewWriter(w)
	return &archive{gzip: compressor, tar: tar.NewWriter(compressor)}
}

func (a *archive) add(name string, content []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.err == nil {
		a.err = a.tar.WriteHeader(&tar.Header{Name: "flotilla-bundle/" + name, Mode: 0o600, Size: int64(len(content)), ModTime: time.Now().Truncate(time.Second)})
	}
	if a.err == nil {
		_, a.err = a.tar.Write(content)
	}
}

func (a *archive) close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return cmp.Or(a.err, a.tar.Close(), a.gzip.Close())
}
