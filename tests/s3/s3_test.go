package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// TestNothingIsLost makes backups while requests fail, removes one backup, and reads the others.
func TestNothingIsLost(t *testing.T) {
	eachServer(t, func(t *testing.T, p *proxy) {
		r := createRepository(t, p, "some/prefix")
		p.set(func() { p.faultPercent = 40 })
		data := make(map[string][]byte)
		for i := range 3 {
			name := fmt.Sprint("backup-", i)
			data[name] = randomBytes(12 << 20)
			copy(data[name][i<<20:], "something new")
			unlock, err := r.Lock(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			save(t, r, name, writeStream(t, r, data[name]))
			unlock()
		}
		delete(data, "backup-0")
		if err := r.Delete(t.Context(), "backup-0"); err != nil {
			t.Fatal(err)
		}
		if freed, err := r.Sweep(t.Context()); err != nil || freed == 0 {
			t.Fatalf("Sweep returned %v and error %v, want it to free some data", freed, err)
		}
		// Open without faults, because opening gives up quickly if the server does not respond.
		p.set(func() { p.faultPercent = 0 })
		r = createRepository(t, p, "some/prefix")
		p.set(func() { p.faultPercent = 40 })
		if names, err := r.Names(t.Context()); err != nil || len(names) != len(data) {
			t.Fatalf("Names returned %v and error %v, want the two remaining backups", names, err)
		}
		for name, want := range data {
			var s repository.Stream
			if err := r.Load(t.Context(), name, &s); err != nil {
				t.Fatal(err)
			}
			checkStream(t, r, s, want)
		}
		t.Logf("requests by what happened to them: %v", p.requestsByFault)
		for kind, n := range p.requestsByFault {
			if n == 0 {
				t.Errorf("fault %d was never injected", kind)
			}
		}
	})
}

// TestManyFiles lists more files than fit on one page of an S3 listing.
func TestManyFiles(t *testing.T) {
	eachServer(t, func(t *testing.T, p *proxy) {
		r := createRepository(t, p, "")
		const records = 1100
		for i := range records {
			save(t, r, fmt.Sprintf("record-%04d", i), i)
		}
		p.set(func() { p.faultPercent, p.continuedListings = 40, 0 })
		names, err := r.Names(t.Context())
		if err != nil || len(names) != records || names[records-1] != "record-1099" {
			t.Fatalf("Names returned %d names and error %v, want all 1100 in order", len(names), err)
		}
		if p.continuedListings == 0 {
			t.Error("the listing had only one page, want several")
		}
	})
}

func TestWritingIsForbidden(t *testing.T) {
	eachServer(t, func(t *testing.T, p *proxy) {
		r := createRepository(t, p, "")
		p.set(func() {
			p.decide = func(r *http.Request) fault {
				if r.Method == http.MethodPut {
					return faultForbid
				}
				return noFault
			}
		})
		w := r.NewStream(t.Context())
		began := time.Now()
		_, errWrite := w.Write(randomBytes(20 << 20))
		_, err := w.Close()
		namesReason := err != nil && (strings.Contains(err.Error(), "denied") || strings.Contains(err.Error(), "as planned"))
		if !namesReason || !strings.Contains(err.Error(), "pieces/") {
			t.Errorf("error %v, %v, want one that names the file and the reason", errWrite, err)
		}
		if took := time.Since(began); took > time.Minute {
			t.Errorf("it took %v to see that writing is not allowed", took)
		}
		if _, err := r.Lock(t.Context()); err == nil {
			t.Error("Lock succeeded without permission to write")
		}
	})
}

func TestTheServerIsGone(t *testing.T) {
	eachServer(t, func(t *testing.T, p *proxy) {
		r := createRepository(t, p, "")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		p.set(func() { p.decide = func(*http.Request) fault { return faultDisconnect } })
		err := r.Save(ctx, "one", "lost")
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "records/one") || !strings.Contains(err.Error(), "closed") {
			t.Errorf("error %v, want one that names the file and the reason", err)
		}
		began := time.Now()
		_, err = repository.Open(t.Context(), location(p, p.bucket, ""), repository.Options{})
		if took := time.Since(began); err == nil || took > time.Minute {
			t.Errorf("open returned after %v with error %v, want an error within a minute", took, err)
		}
	})
}

// TestARecordIsNotReplaced checks that Save refuses to overwrite a record, but succeeds if it retries its own write
// after a lost response.
func TestARecordIsNotReplaced(t *testing.T) {
	eachServer(t, func(t *testing.T, p *proxy) {
		r := createRepository(t, p, "")
		save(t, r, "one", "first")
		if err := r.Save(t.Context(), "one", "second"); !errors.Is(err, repository.ErrExists) {
			t.Errorf("overwriting a record returned %v, want ErrExists", err)
		}
		var got string
		if err := r.Load(t.Context(), "one", &got); err != nil || got != "first" {
			t.Errorf("Load returned %q and error %v, want the first record", got, err)
		}
		wasLost := false
		p.set(func() {
			p.decide = func(r *http.Request) fault {
				if wasLost || r.Method != http.MethodPut {
					return noFault
				}
				wasLost = true
				return faultLoseResponse
			}
		})
		save(t, r, "three", "stored, but nobody was told")
		if err := r.Load(t.Context(), "two", &got); !wasLost || !errors.Is(err, repository.ErrMissing) {
			t.Errorf("want one lost response, and ErrMissing for a record that was never saved; got error %v", err)
		}
	})
}

func TestOneBackupAtATime(t *testing.T) {
	eachServer(t, func(t *testing.T, p *proxy) {
		first, second := createRepository(t, p, ""), createRepository(t, p, "")
		unlock, err := first.Lock(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if _, err := second.Lock(t.Context()); !errors.Is(err, repository.ErrInUse) {
			t.Errorf("a second Lock returned %v, want ErrInUse", err)
		}
		unlock()
		unlock, err = second.Lock(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		unlock()
	})
}

// TestRefusals checks that Open explains what is wrong with a location, or that credentials are missing.
func TestRefusals(t *testing.T) {
	eachServer(t, func(t *testing.T, p *proxy) {
		for dest, want := range map[string]string{
			location(p, p.bucket, "nothing"):                              "no backups",
			location(p, "missing", ""):                                    "bucket",
			location(p, p.bucket, "") + "&color=red":                      "color",
			strings.Replace(location(p, p.bucket, ""), "//", "//k:s@", 1): "credentials",
		} {
			_, err := repository.Open(t.Context(), dest, repository.Options{})
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("open %s: %v, want %q", dest, err, want)
			}
		}
		t.Setenv("AWS_ACCESS_KEY_ID", "")
		if _, err := repository.Open(t.Context(), location(p, p.bucket, ""), repository.Options{}); err == nil || !strings.Contains(err.Error(), "AWS_ACCESS_KEY_ID") {
			t.Errorf("Open without credentials returned %v, want an error that names the variable", err)
		}
	})
}

func location(p *proxy, bucket, prefix string) string {
	return fmt.Sprintf("s3://%s/%s?endpoint=%s&region=us-east-1", bucket, prefix, p.URL)
}

func createRepository(t *testing.T, p *proxy, prefix string) *repository.Repository {
	t.Helper()
	r, err := repository.Create(t.Context(), location(p, p.bucket, prefix), repository.Options{Key: bytes.Repeat([]byte("k"), 32)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	return r
}

func writeStream(t *testing.T, r *repository.Repository, data []byte) repository.Stream {
	t.Helper()
	w := r.NewStream(t.Context())
	_, err := w.Write(data)
	s, errClose := w.Close()
	if err := errors.Join(err, errClose); err != nil {
		t.Fatal(err)
	}
	return s
}

func checkStream(t *testing.T, r *repository.Repository, s repository.Stream, want []byte) {
	t.Helper()
	stream := r.Read(t.Context(), s)
	defer stream.Close()
	if got, err := io.ReadAll(stream); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("read %d of %d bytes, %v", len(got), len(want), err)
	}
}

func save(t *testing.T, r *repository.Repository, name string, record any) {
	t.Helper()
	if err := r.Save(t.Context(), name, record); err != nil {
		t.Fatal(err)
	}
}

// randomBytes returns n pseudorandom bytes, which are the same in every call.
func randomBytes(n int) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	return data
}
