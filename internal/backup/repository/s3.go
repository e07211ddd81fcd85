package repository

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/lifecycle"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// bucket keeps files in an S3 bucket.
type bucket struct {
	client      *minio.Client
	transport   *http.Transport
	credentials *credentials.Credentials
	name        string
	// prefix is prepended to all paths. It is empty or ends in a slash.
	prefix string
	// hasResponded is true once the server has responded. Later failures are probably temporary.
	hasResponded atomic.Bool
	// hasSucceeded is true once a request has succeeded. Credentials that fail later are probably being renewed.
	hasSucceeded atomic.Bool
	// needsBucketInHost is true if the server requires the bucket in the host name.
	needsBucketInHost atomic.Bool
	// mayLearnRegion is true if the user has named no region, and no refusal has named one yet.
	mayLearnRegion atomic.Bool
}

// openBucket opens s3://BUCKET/PREFIX?endpoint=URL&region=REGION&style=STYLE. It sends no request to the server.
func openBucket(dest string) (fileStore, string, error) {
	location, err := parseBucket(dest)
	if err != nil {
		return nil, "", err
	}
	transport, err := minio.DefaultTransport(location.secure)
	if err != nil {
		return nil, "", err
	}
	transport.ResponseHeaderTimeout = responseTimeout
	transport.MaxIdleConnsPerHost = 2 * storeConcurrency
	if c := transport.TLSClientConfig; c != nil && c.RootCAs == nil {
		system, _ := x509.SystemCertPool()
		c.RootCAs = rootsIfNone(system)
	}
	b := &bucket{transport: transport, name: location.bucket, prefix: location.prefix}
	b.credentials = credentials.New(&firstProvider{location.credentials()})
	b.mayLearnRegion.Store(location.region == "")
	b.client, err = minio.New(location.host, &minio.Options{Creds: b.credentials, Secure: location.secure, Region: location.region,
		Transport: checkedTransport{transport}, MaxRetries: 1,
		BucketLookupViaURL: func(url.URL, string) minio.BucketLookupType {
			if b.needsBucketInHost.Load() {
				return minio.BucketLookupDNS
			}
			return location.style
		}})
	if err != nil {
		return nil, "", fmt.Errorf("%s: %w", location, err)
	}
	return b, location.String(), nil
}

// rootsIfNone returns the system's root certificates, or Mozilla's if it has none, as in a container with nothing but
// this program.
func rootsIfNone(system *x509.CertPool) *x509.CertPool {
	roots := x509.NewCertPool()
	if system != nil && !system.Equal(roots) {
		return system
	}
	for root := range bundle.Roots() {
		switch parsed, err := x509.ParseCertificate(root.Certificate); {
		case err != nil:
			// Skip a certificate that needs a newer version of Go.
		case root.Constraint != nil:
			roots.AddCertWithConstraint(parsed, root.Constraint)
		default:
			roots.AddCert(parsed)
		}
	}
	return roots
}

// bucketLocation is a parsed s3:// destination.
type bucketLocation struct {
	bucket, prefix string
	host           string
	secure         bool
	// region is empty if it must be requested from the server.
	region string
	// usesInstanceCredentials is true if credentials may be fetched from the cloud's metadata service.
	usesInstanceCredentials bool
	style                   minio.BucketLookupType
}

func (p bucketLocation) String() string {
	return strings.TrimSuffix("s3://"+p.bucket+"/"+p.prefix, "/")
}

const bucketForm = "s3://BUCKET/PREFIX?endpoint=https://HOST:PORT&region=REGION"

func parseBucket(dest string) (p bucketLocation, err error) {
	u, err := url.Parse(dest)
	if err != nil || u.Host == "" || u.Fragment != "" {
		// Do not quote the destination, because it may contain a secret.
		return p, fmt.Errorf("want %s", bucketForm)
	}
	if u.User != nil {
		return p, fmt.Errorf("want %s: credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or from ~/.aws/credentials", bucketForm)
	}
	p = bucketLocation{bucket: u.Host, prefix: strings.Trim(u.Path, "/")}
	if p.prefix != "" {
		p.prefix += "/"
	}
	query := u.Query()
	for name := range query {
		if !slices.Contains([]string{"endpoint", "region", "credentials", "style"}, name) {
			return p, fmt.Errorf("%s: unknown option %q: want %s", p, name, bucketForm)
		}
	}
	p.region = cmp.Or(query.Get("region"), os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"))
	switch source := query.Get("credentials"); source {
	case "", "instance":
		p.usesInstanceCredentials = source != ""
	default:
		return p, fmt.Errorf("%s: credentials=%.20q: want credentials=instance to ask the cloud for them", p, source)
	}
	switch style := query.Get("style"); style {
	case "":
	case "path":
		p.style = minio.BucketLookupPath
	case "virtual":
		p.style = minio.BucketLookupDNS
	default:
		return p, fmt.Errorf("%s: style=%.20q: want style=virtual for https://BUCKET.HOST, or style=path for https://HOST/BUCKET", p, style)
	}
	endpoint := cmp.Or(query.Get("endpoint"), os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com")
	return p, p.setEndpoint(endpoint)
}

func (p *bucketLocation) setEndpoint(endpoint string) error {
	if !strings.Contains(endpoint, "://") {
		endpoint = "https://" + endpoint
	}
	u, err := url.Parse(endpoint)
	isHTTP := err == nil && (u.Scheme == "https" || u.Scheme == "http")
	if !isHTTP || u.Host == "" || strings.Trim(u.Path, "/") != "" {
		return fmt.Errorf("%s: endpoint %.100q: want https://HOST:PORT", p, endpoint)
	}
	p.host = u.Host
	p.secure = u.Scheme == "https"
	return nil
}

// request runs a request with retries. It switches to virtual-hosted style if the server requires that, and explains a
// wrong region.
func (b *bucket) request(ctx context.Context, do func(context.Context) error) error {
	err := b.withRetries(ctx, do)
	answer := responseOf(err)
	if slices.Contains(bucketInHostCodes, answer.Code) && !b.needsBucketInHost.Swap(true) {
		return b.request(ctx, do)
	}
	if wrongRegion := answer.StatusCode/100 == 3 || slices.Contains(wrongRegionCodes, answer.Code); wrongRegion && answer.Region != "" {
		if b.mayLearnRegion.Swap(false) {
			// The library has noted the region for its next request.
			return b.request(ctx, do)
		}
		return fmt.Errorf("the bucket is in another region: add region=%s (%w)", answer.Region, err)
	}
	return err
}

// With bucketInHostCodes, a server asks for the bucket in the host name. With wrongRegionCodes, it says that the bucket
// is in another region.
var (
	bucketInHostCodes = []string{"SecondLevelDomainForbidden", "PathStyleDomainForbidden", "PathStyleRequestNotAllowed"}
	wrongRegionCodes  = []string{minio.AuthorizationHeaderMalformed, minio.InvalidRegion, "IllegalLocationConstraintException"}
)

func (b *bucket) put(ctx context.Context, path string, data []byte, replace bool) error {
	// A canceled request may still read the data after put has returned.
	data = bytes.Clone(data)
	// Buckets with Object Lock require a checksum. All servers support MD5, but some older ones refuse other kinds.
	options := minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true}
	if !replace {
		options.SetMatchETagExcept("*")
	}
	err := b.request(ctx, func(ctx context.Context) error {
		_, err := b.client.PutObject(ctx, b.name, b.prefix+path, bytes.NewReader(data), int64(len(data)), options)
		return err
	})
	switch responseOf(err).StatusCode {
	case http.StatusPreconditionFailed:
		return ErrExists
	case http.StatusNotImplemented:
		if !replace {
			return b.putNew(ctx, path, data)
		}
	}
	return err
}

// putNew is the fallback for servers without conditional writes. Its check for an existing file is not atomic.
func (b *bucket) putNew(ctx context.Context, path string, data []byte) error {
	switch _, err := b.get(ctx, path, int64(len(data))); {
	case errors.Is(err, ErrMissing):
		return b.put(ctx, path, data, true /* replace */)
	case err == nil, errors.Is(err, ErrDamaged):
		// ErrDamaged only means that the existing file is larger than the data.
		return ErrExists
	default:
		return err
	}
}

func (b *bucket) get(ctx context.Context, path string, limit int64) (data []byte, err error) {
	err = b.request(ctx, func(ctx context.Context) error {
		data, err = b.getOnce(ctx, path, limit)
		return err
	})
	if responseOf(err).Code == minio.NoSuchKey {
		return nil, ErrMissing
	}
	return data, err
}

func (b *bucket) getOnce(ctx context.Context, path string, limit int64) ([]byte, error) {
	body, info, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+path, minio.GetObjectOptions{})
	if err != nil {
		return nil, err
	}
	defer body.Close()
	if info.Size > limit {
		return nil, ErrDamaged
	}
	// The size is negative if the server does not report it.
	data := bytes.NewBuffer(make([]byte, 0, max(info.Size, 0)+bytes.MinRead))
	_, err = data.ReadFrom(io.LimitReader(body, limit+1))
	if int64(data.Len()) > limit {
		return nil, ErrDamaged
	}
	return data.Bytes(), err
}

// pageFiles is the number of files in one page of a listing.
const pageFiles = 1000

func (b *bucket) list(ctx context.Context, folder, after string) iter.Seq2[file, error] {
	prefix := b.prefix
	if folder != "" {
		prefix += folder + "/"
	}
	return func(yield func(file, error) bool) {
		after := after
		if after != "" {
			after = b.prefix + after
		}
		for {
			page, err := b.listPage(ctx, prefix, after)
			if err != nil {
				yield(file{}, err)
				return
			}
			for _, o := range page {
				if strings.HasSuffix(o.Key, "/") && o.Size == 0 {
					// Skip folder markers, which web consoles create.
					continue
				}
				if !yield(file{path: strings.TrimPrefix(o.Key, b.prefix), bytes: o.Size, modified: o.LastModified}, nil) {
					return
				}
			}
			if len(page) < pageFiles {
				return
			}
			after = page[len(page)-1].Key
		}
	}
}

// listPage returns the next files after a name. There are no more if it returns fewer than pageFiles.
func (b *bucket) listPage(ctx context.Context, prefix, after string) (page []minio.ObjectInfo, err error) {
	options := minio.ListObjectsOptions{Prefix: prefix, Recursive: true, StartAfter: after, MaxKeys: pageFiles}
	err = b.request(ctx, func(ctx context.Context) error {
		page = page[:0]
		for o := range b.client.ListObjectsIter(ctx, b.name, options) {
			if o.Err != nil {
				return o.Err
			}
			page = append(page, o)
			if len(page) == pageFiles {
				break
			}
		}
		// If the context ends, the iterator stops without an error.
		return ctx.Err()
	})
	return page, err
}

func (b *bucket) remove(ctx context.Context, path string) error {
	err := b.request(ctx, func(ctx context.Context) error {
		return b.client.RemoveObject(ctx, b.name, b.prefix+path, minio.RemoveObjectOptions{})
	})
	if responseOf(err).Code == minio.NoSuchKey {
		// Unlike S3, some servers report that the file is already gone.
		return nil
	}
	return err
}

// lifecycleTimeout is the timeout for reading a bucket's lifecycle rules.
const lifecycleTimeout = 10 * time.Second

// lifecycleRule is a rule with all its transitions. The library keeps only the last one.
type lifecycleRule struct {
	lifecycle.Rule
	Transitions []lifecycle.Transition `xml:"Transition"`
}

// risks implements Repository.Risks. It returns nothing if the rules cannot be read.
func (b *bucket) risks(ctx context.Context) (risks []string) {
	ctx, cancel := context.WithTimeout(ctx, lifecycleTimeout)
	defer cancel()
	var body bytes.Buffer
	if _, err := b.client.GetBucketLifecycle(context.WithValue(ctx, lifecycleCopyKey{}, &body), b.name); err != nil {
		return nil
	}
	var config struct {
		Rules []lifecycleRule `xml:"Rule"`
	}
	if xml.Unmarshal(body.Bytes(), &config) != nil {
		return nil
	}
	for _, r := range config.Rules {
		if effect := describeHarm(&r); effect != "" && b.isAffectedBy(&r) {
			risks = append(risks, fmt.Sprintf("rule %q of the bucket's lifecycle %s. New backups use old files too, so this will damage them: %s", r.ID, effect, b.exclusionAdvice()))
		}
	}
	return risks
}

// exclusionAdvice returns advice on how to exempt the backups from a rule. A rule can be limited to a prefix, but it
// cannot exclude one.
func (b *bucket) exclusionAdvice() string {
	if b.prefix == "" {
		return "remove the rule, or keep the backups in another bucket"
	}
	return fmt.Sprintf("limit the rule to prefixes other than %q", b.prefix)
}

// describeHarm describes how a rule damages old files that are still needed, or returns "" if it is harmless.
func describeHarm(r *lifecycleRule) string {
	days := max(int(r.Expiration.Days), r.AllVersionsExpiration.Days)
	switch {
	case r.Status != "Enabled":
		return ""
	case days > 0:
		return fmt.Sprintf("deletes files after %d days", days)
	case !r.Expiration.Date.IsZero():
		return "deletes files on " + r.Expiration.Date.Format(time.DateOnly)
	}
	for _, t := range r.Transitions {
		// Files in other storage classes can still be read directly.
		if t.StorageClass == "GLACIER" || t.StorageClass == "DEEP_ARCHIVE" {
			return "moves files to " + t.StorageClass + ", where they cannot be read at once"
		}
	}
	return ""
}

// isAffectedBy reports whether a rule applies to the files of backups. Rules with a tag filter do not, because the
// files have no tags.
func (b *bucket) isAffectedBy(r *lifecycleRule) bool {
	f := r.RuleFilter
	if f.Tag.Key != "" || len(f.And.Tags) > 0 {
		return false
	}
	prefix := cmp.Or(r.Prefix, f.Prefix, f.And.Prefix)
	return slices.ContainsFunc([]string{formatFile, recordsFolder + "/", piecesFolder + "/", listsFolder + "/"}, func(path string) bool {
		return strings.HasPrefix(b.prefix+path, prefix) || strings.HasPrefix(prefix, b.prefix+path)
	})
}

// confirm does nothing, because a server acknowledges a file only when it is durable.
func (b *bucket) confirm(string) error { return nil }

func (b *bucket) close() error {
	b.transport.CloseIdleConnections()
	return nil
}
