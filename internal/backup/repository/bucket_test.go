package repository

import (
	"cmp"
	"crypto/md5"
	"crypto/x509"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// s3Server is an in-memory S3 server with one bucket, named "safe". Tests configure it to imitate various real
// servers.
type s3Server struct {
	*httptest.Server
	// lifecycle holds the bucket's lifecycle rules as XML.
	lifecycle string
	// refuse returns the error for a request, or an empty code to accept it.
	refuse func(r *http.Request) (status int, code string)
	// intercept, if not nil, reports whether it has answered a request in place of the server.
	intercept func(http.ResponseWriter, *http.Request) bool

	// mu guards the fields below.
	mu       sync.Mutex
	objects  map[string]s3Object
	requests int
}

type s3Object struct {
	Key          string
	Size         int
	LastModified time.Time
	data         []byte
}

func startS3(t *testing.T) *s3Server {
	t.Setenv("AWS_ACCESS_KEY_ID", "user")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret-of-the-user")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", filepath.Join(t.TempDir(), "none"))
	t.Setenv("AWS_CONFIG_FILE", filepath.Join(t.TempDir(), "none"))
	for _, name := range []string{"AWS_ACCESS_KEY", "AWS_SECRET_KEY", "AWS_PROFILE", "AWS_REGION", "AWS_DEFAULT_REGION"} {
		t.Setenv(name, "")
	}
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	s := &s3Server{objects: make(map[string]s3Object), refuse: func(*http.Request) (int, string) { return 0, "" }}
	// The network is in memory, so that tests of retries can use virtual time.
	s.Server = httptest.NewTestServer(t, s)
	return s
}

// open opens the repository s3://safe/flotilla. All connections go to the test's server, regardless of the host
// name. The options of the URL default to a region.
func (s *s3Server) open(t *testing.T, options string) (*Repository, error) {
	t.Helper()
	files, dest, err := openBucket("s3://safe/flotilla?endpoint=https://s3.test" + cmp.Or(options, "&region=here"))
	if err != nil {
		return nil, err
	}
	b := files.(*bucket)
	b.transport.Proxy = nil
	b.transport.DialTLSContext = s.Client().Transport.(*http.Transport).DialTLSContext
	t.Cleanup(func() { files.close() })
	return openIn(t.Context(), files, dest, Options{}, true /* create */)
}

func (s *s3Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests++
	if s.intercept != nil && s.intercept(w, r) {
		return
	}
	if status, code := s.refuse(r); code != "" {
		refuseS3(w, status, code)
		return
	}
	key := strings.TrimPrefix(r.URL.Path, "/")
	if !strings.HasPrefix(r.Host, "safe.") {
		key = strings.TrimPrefix(key, "safe/")
	}
	object, exists := s.objects[key]
	switch {
	case r.Method == http.MethodPut:
		if exists && r.Header.Get("If-None-Match") == "*" {
			refuseS3(w, http.StatusPreconditionFailed, "PreconditionFailed")
			return
		}
		s.objects[key] = s3Object{key, len(body), time.Now().UTC(), body}
	case r.Method == http.MethodDelete:
		delete(s.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case r.URL.Query().Has("lifecycle") && s.lifecycle == "":
		refuseS3(w, http.StatusNotFound, "NoSuchLifecycleConfiguration")
	case r.URL.Query().Has("lifecycle"):
		fmt.Fprintf(w, "<LifecycleConfiguration>%s</LifecycleConfiguration>", s.lifecycle)
	case r.URL.Query().Has("list-type"):
		s.list(w, r.URL.Query().Get("prefix"), r.URL.Query().Get("start-after"))
	case !exists:
		refuseS3(w, http.StatusNotFound, "NoSuchKey")
	default:
		w.Header().Set("Last-Modified", object.LastModified.Format(http.TimeFormat))
		_, _ = w.Write(object.data)
	}
}

func (s *s3Server) list(w io.Writer, prefix, after string) {
	var page struct {
		XMLName  xml.Name `xml:"ListBucketResult"`
		Contents []s3Object
	}
	for _, key := range slices.Sorted(maps.Keys(s.objects)) {
		if strings.HasPrefix(key, prefix) && key > after {
			page.Contents = append(page.Contents, s.objects[key])
		}
	}
	_ = xml.NewEncoder(w).Encode(page)
}

func refuseS3(w http.ResponseWriter, status int, code string) {
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>as planned</Message></Error>", code)
}

// mustOpen is open for tests that expect it to succeed.
func (s *s3Server) mustOpen(t *testing.T) *Repository {
	t.Helper()
	r, err := s.open(t, "")
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// inVirtualTime runs a subtest with a server of its own, in which pauses take no time.
func inVirtualTime(t *testing.T, name string, test func(*testing.T, *s3Server)) {
	t.Run(name, func(t *testing.T) {
		bubble.Test(t, func(t *testing.T) { test(t, startS3(t)) })
	})
}

// backUp makes a small backup.
func backUp(t *testing.T, r *Repository, name string) {
	t.Helper()
	unlock, err := r.Lock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	save(t, r, name, write(t, r, sampleData(1, 1000)))
}

// On a server without conditional writes, a name that is taken gives ErrExists, whatever the size of its file.
func TestATakenNameWithoutConditionalWrites(t *testing.T) {
	s := startS3(t)
	s.refuse = func(r *http.Request) (int, string) {
		if r.Header.Get("If-None-Match") != "" {
			return http.StatusNotImplemented, "NotImplemented"
		}
		return 0, ""
	}
	r, err := s.open(t, "")
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Save(t.Context(), "taken", "first"); err != nil {
		t.Fatal(err)
	}
	for _, record := range []string{"less", "equal", "a longer one"} {
		if err := r.Save(t.Context(), "taken", record); !errors.Is(err, ErrExists) {
			t.Errorf("saving %q under a name that is taken: got %v, want ErrExists", record, err)
		}
	}
}

// TestObjectLock checks that uploads carry Content-MD5 and no newer checksum. Buckets with Object Lock require a
// checksum, and some older servers support only MD5.
func TestObjectLock(t *testing.T) {
	s := startS3(t)
	s.refuse = func(r *http.Request) (int, string) {
		for name := range r.Header {
			if strings.HasPrefix(name, "X-Amz-Checksum-") || name == "X-Amz-Sdk-Checksum-Algorithm" || name == "X-Amz-Trailer" {
				return http.StatusNotImplemented, "NotImplemented"
			}
		}
		if sum, err := base64.StdEncoding.DecodeString(r.Header.Get("Content-MD5")); r.Method == http.MethodPut && (err != nil || len(sum) != md5.Size) {
			return http.StatusBadRequest, "InvalidRequest"
		}
		return 0, ""
	}
	r, err := s.open(t, "")
	if err != nil {
		t.Fatal(err)
	}
	backUp(t, r, "monday")
}

// TestBackupsWorkWithoutPermissionToDelete checks that a user without permission to delete can still make repeated
// backups.
func TestBackupsWorkWithoutPermissionToDelete(t *testing.T) {
	s := startS3(t)
	s.refuse = func(r *http.Request) (int, string) {
		if r.Method == http.MethodDelete {
			return http.StatusForbidden, "AccessDenied"
		}
		return 0, ""
	}
	for _, name := range []string{"monday", "tuesday", "wednesday"} {
		r, err := s.open(t, "")
		if err != nil {
			t.Fatal(err)
		}
		backUp(t, r, name)
	}
}

// TestFolderMarkersAreIgnored checks that folders created in a web console are ignored. They are empty objects whose names
// end in a slash.
func TestFolderMarkersAreIgnored(t *testing.T) {
	s := startS3(t)
	for _, folder := range []string{"flotilla/", "flotilla/records/", "flotilla/mine/"} {
		s.objects[folder] = s3Object{Key: folder, LastModified: time.Now()}
	}
	r, err := s.open(t, "")
	if err != nil {
		t.Fatal(err)
	}
	backUp(t, r, "monday")
	if names, err := r.Names(t.Context()); err != nil || !slices.Equal(names, []string{"monday"}) {
		t.Errorf("got the records %q and the error %v, want only monday", names, err)
	}
	s = startS3(t)
	s.objects["flotilla/mine/notes.txt"] = s3Object{Key: "flotilla/mine/notes.txt", Size: 1, LastModified: time.Now()}
	if _, err := s.open(t, ""); err == nil || !strings.Contains(err.Error(), "notes.txt") {
		t.Errorf("opening a folder with other files returned %v, want an error that names one", err)
	}
}

// TestAWrongRegion checks that the error names the right region without a retry, for both ways in which servers
// report it.
func TestAWrongRegion(t *testing.T) {
	for code, status := range map[string]int{
		"PermanentRedirect":            http.StatusMovedPermanently,
		"AuthorizationHeaderMalformed": http.StatusBadRequest,
	} {
		s := startS3(t)
		inner := s.Config.Handler
		s.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Amz-Bucket-Region", "eu-7")
			inner.ServeHTTP(w, r)
		})
		s.refuse = func(*http.Request) (int, string) { return status, code }
		if _, err := s.open(t, ""); err == nil || !strings.Contains(err.Error(), "region=eu-7") {
			t.Errorf("%s: %v, want an error that names the region", code, err)
		}
		if s.requests != 1 {
			t.Errorf("%s: the server got %d requests, want 1", code, s.requests)
		}
	}
}

// A user who may not ask for the region learns it from the first refusal.
func TestTheRegionComesFromARefusal(t *testing.T) {
	s := startS3(t)
	s.intercept = func(w http.ResponseWriter, r *http.Request) bool {
		switch {
		case r.URL.Query().Has("location"):
			refuseS3(w, http.StatusForbidden, "AccessDenied")
		case !strings.Contains(r.Header.Get("Authorization"), "/eu-7/"):
			w.Header().Set("X-Amz-Bucket-Region", "eu-7")
			refuseS3(w, http.StatusBadRequest, "AuthorizationHeaderMalformed")
		default:
			return false
		}
		return true
	}
	r, err := s.open(t, "&style=path")
	if err != nil {
		t.Fatal(err)
	}
	backUp(t, r, "monday")
}

func TestTemporaryErrorsAreRetried(t *testing.T) {
	for code, status := range map[string]int{"Throttling": 400, "ThrottlingException": 400, "RequestLimitExceeded": 400, "RequestThrottled": 403,
		"XAmzContentSHA256Mismatch": 400, "ClientDisconnected": 499, "RequestTimeout": 400, "ConditionalRequestConflict": 409, "SlowDown": 503} {
		inVirtualTime(t, code, func(t *testing.T, s *s3Server) {
			s.refuseEveryOther(status, code)
			backUp(t, s.mustOpen(t), "monday")
		})
	}
}

// Some servers, such as Google's, refuse to delete a missing file. A retry after a lost response meets that.
func TestRemovingAMissingFile(t *testing.T) {
	s := startS3(t)
	r := s.mustOpen(t)
	for code, wantSuccess := range map[string]bool{"NoSuchKey": true, "NoSuchBucket": false} {
		s.refuse = func(*http.Request) (int, string) { return http.StatusNotFound, code }
		if err := r.files.remove(t.Context(), "records/gone"); (err == nil) != wantSuccess {
			t.Errorf("%s: got the error %v, want success: %v", code, err, wantSuccess)
		}
	}
}

func TestAFullBucket(t *testing.T) {
	for code, status := range map[string]int{"QuotaExceeded": 403, "XMinioAdminBucketQuotaExceeded": 400, "XMinioStorageFull": 507} {
		inVirtualTime(t, code, func(t *testing.T, s *s3Server) {
			r := s.mustOpen(t)
			s.refuse = func(*http.Request) (int, string) { return status, code }
			if err := r.files.put(t.Context(), "records/monday", nil, true /* replace */); !IsFull(err) {
				t.Errorf("got %v, want an error for which IsFull is true", err)
			}
		})
	}
}

// TestBucketInTheHostName covers servers that require virtual-hosted-style requests. Some say so in an error, and
// others need the option style=virtual.
func TestBucketInTheHostName(t *testing.T) {
	// The table maps the options in the URL to the error code with which the server refuses path-style requests.
	for options, code := range map[string]string{"": "SecondLevelDomainForbidden", "&region=here&style=virtual": "NoSuchBucket"} {
		s := startS3(t)
		s.refuse = func(r *http.Request) (int, string) {
			if r.Host != "safe.s3.test" {
				return http.StatusForbidden, code
			}
			return 0, ""
		}
		r, err := s.open(t, options)
		if err != nil {
			t.Fatalf("with a server that responds with %s, open returned %v", code, err)
		}
		backUp(t, r, "monday")
	}
}

// TestRisks checks that Risks reports exactly the lifecycle rules that would remove files that backups need.
func TestRisks(t *testing.T) {
	rule := func(status, filter, action string) string {
		return "<Rule><ID>old</ID><Status>" + status + "</Status>" + filter + action + "</Rule>"
	}
	const expire = "<Expiration><Days>30</Days></Expiration>"
	const toGlacier = "<Transition><Days>90</Days><StorageClass>GLACIER</StorageClass></Transition>"
	const toInfrequent = "<Transition><Days>30</Days><StorageClass>STANDARD_IA</StorageClass></Transition>"
	for rules, want := range map[string]string{
		rule("Enabled", "", toGlacier+toInfrequent): "to GLACIER",
		rule("Enabled", "", toInfrequent+toGlacier): "to GLACIER",
		"": "",
		rule("Enabled", "<Filter></Filter>", expire):                                                                         "after 30 days",
		rule("Enabled", "<Prefix>flot</Prefix>", expire):                                                                     "after 30 days",
		rule("Enabled", "<Filter><Prefix>flotilla/pieces/ab</Prefix></Filter>", expire):                                      "after 30 days",
		rule("Enabled", "", "<Expiration><Date>2030-01-02T00:00:00Z</Date></Expiration>"):                                    "on 2030-01-02",
		rule("Enabled", "", "<Transition><Days>3</Days><StorageClass>GLACIER</StorageClass></Transition>"):                   "to GLACIER",
		rule("Enabled", "", "<Transition><Days>3</Days><StorageClass>STANDARD_IA</StorageClass></Transition>"):               "",
		rule("Disabled", "", expire):                                                                                         "",
		rule("Enabled", "<Filter><Prefix>logs/</Prefix></Filter>", expire):                                                   "",
		rule("Enabled", "<Filter><Prefix>flotilla/locks/</Prefix></Filter>", expire):                                         "",
		rule("Enabled", "<Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter>", expire):                                  "",
		rule("Enabled", "", "<NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays></NoncurrentVersionExpiration>"): "",
		rule("Enabled", "", "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"):          "",
	} {
		s := startS3(t)
		r, err := s.open(t, "")
		if err != nil {
			t.Fatal(err)
		}
		s.lifecycle = rules
		got := strings.Join(r.Risks(t.Context()), "\n")
		hasNeedlessRisk := want == "" && got != ""
		lacksPrefixes := want != "" && !strings.Contains(got, `prefixes other than "flotilla/"`)
		if hasNeedlessRisk || !strings.Contains(got, want) || lacksPrefixes {
			t.Errorf("%s: %q, want %q", rules, got, want)
		}
	}
}

// TestHTTPSWorksWithoutSystemCertificates checks that HTTPS works in a container that has no system certificates.
func TestHTTPSWorksWithoutSystemCertificates(t *testing.T) {
	for _, emptyPool := range []*x509.CertPool{nil, x509.NewCertPool()} {
		if roots := rootsIfNone(emptyPool); roots.Equal(x509.NewCertPool()) {
			t.Error("there are no certificates")
		}
	}
	system := x509.NewCertPool()
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	system.AddCert(server.Certificate())
	if rootsIfNone(system) != system {
		t.Error("the system's certificates are not used")
	}
}
