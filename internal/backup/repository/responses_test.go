package repository

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// A listing that seems empty, or a record that seems deleted, would make Sweep remove the pieces of a backup.
func TestSweepIgnoresForeignResponses(t *testing.T) {
	listsRecords := func(r *http.Request) bool { return r.URL.Query().Get("prefix") == "flotilla/records/" }
	readsRecord := func(r *http.Request) bool { return strings.HasSuffix(r.URL.Path, "/records/monday") }
	for name, c := range map[string]struct {
		matches func(*http.Request) bool
		status  int
		body    string
	}{
		"error in a listing": {listsRecords, 200, `<?xml version="1.0" encoding="UTF-8"?><Error><Code>InternalError</Code></Error>`},
		"page for a listing": {listsRecords, 200, "<h1>Back soon</h1>"},
		"empty listing":      {listsRecords, 200, ""},
		"cut listing":        {listsRecords, 200, "<ListBucketResult><Name>safe</Name>"},
		"404 in text":        {readsRecord, 404, "404 page not found"},
		"404 in HTML":        {readsRecord, 404, "<html><body>Not Found</body></html>"},
		"empty 404":          {readsRecord, 404, ""},
		"page for a record":  {readsRecord, 200, "<html><body>Back soon</body></html>"},
	} {
		inVirtualTime(t, name, func(t *testing.T, s *s3Server) {
			r := s.mustOpen(t)
			backUp(t, r, "monday")
			s.respondOnce(t, c.matches, c.status, c.body)
			if freed, err := r.Sweep(t.Context()); freed != 0 || err != nil {
				t.Errorf("Sweep freed %d bytes with the error %v, want 0 and none", freed, err)
			}
		})
	}
}

// respondOnce answers the next request that matches, in place of the server.
func (s *s3Server) respondOnce(t *testing.T, matches func(*http.Request) bool, status int, body string) {
	s.intercept = func(w http.ResponseWriter, r *http.Request) bool {
		if !matches(r) {
			return false
		}
		s.intercept = nil
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
		return true
	}
	t.Cleanup(func() {
		if s.intercept != nil {
			t.Error("no request got the planned response")
		}
	})
}

func TestAFailedUploadWithStatus200(t *testing.T) {
	for name, body := range map[string]string{"error": "<Error><Code>InternalError</Code></Error>", "page": "<!DOCTYPE html><HTML lang=en>Back soon"} {
		inVirtualTime(t, name, func(t *testing.T, s *s3Server) {
			r := s.mustOpen(t)
			s.respondOnce(t, func(r *http.Request) bool { return r.Method == http.MethodPut }, http.StatusOK, body)
			save(t, r, "monday", 1)
			if _, found := s.objects["flotilla/records/monday"]; !found {
				t.Error("Save succeeded, but the record is not stored")
			}
		})
	}
}

func TestTheEndpointIsNoS3Server(t *testing.T) {
	inVirtualTime(t, "404", func(t *testing.T, s *s3Server) {
		s.intercept = func(w http.ResponseWriter, r *http.Request) bool {
			http.NotFound(w, r)
			return true
		}
		began := time.Now()
		_, err := s.open(t, "")
		if took := time.Since(began); !errors.Is(err, errForeignResponse) || took > 3*time.Second {
			t.Errorf("got %v after %v, want a quick error that blames the response", err, took)
		}
	})
}
