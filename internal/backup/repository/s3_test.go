package repository

import (
	"strings"
	"testing"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

// Tests against real servers are in tests/s3.

func TestParseBucket(t *testing.T) {
	for _, name := range []string{"AWS_REGION", "AWS_DEFAULT_REGION", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"} {
		t.Setenv(name, "")
	}
	for dest, want := range map[string]bucketLocation{
		"s3://b":                      {bucket: "b", host: "s3.amazonaws.com", secure: true},
		"s3://b/":                     {bucket: "b", host: "s3.amazonaws.com", secure: true},
		"s3://b/x/y/?region=r":        {bucket: "b", prefix: "x/y/", host: "s3.amazonaws.com", secure: true, region: "r"},
		"s3://b?endpoint=http://h:1/": {bucket: "b", host: "h:1"},
		"s3://b?endpoint=h:1&credentials=instance":     {bucket: "b", host: "h:1", secure: true, usesInstanceCredentials: true},
		"s3://b?endpoint=https%3A%2F%2Fh%3A1&region=r": {bucket: "b", host: "h:1", secure: true, region: "r"},
	} {
		if got, err := parseBucket(dest); err != nil || got != want {
			t.Errorf("%s: got %+v, %v, want %+v", dest, got, err, want)
		}
	}
	for _, dest := range []string{"s3://", "s3:///x", "s3://b?endpoint=ftp://h", "s3://b?endpoint=http://h/path", "s3://b?regoin=r", "s3://b?credentials=x", "s3://b#x", "s3://k:sesame@b"} {
		if _, err := parseBucket(dest); err == nil || strings.Contains(err.Error(), "sesame") {
			t.Errorf("%s: got the error %v, want a refusal that does not reveal the secret", dest, err)
		}
	}
}

// TestInstanceCredentialsAreOptIn checks that the instance metadata service is
// only a source of credentials if the user asks for it. Outside a cloud, its
// address may belong to somebody else.
func TestInstanceCredentialsAreOptIn(t *testing.T) {
	for _, instance := range []bool{false, true} {
		usesMetadataService := false
		for _, provider := range (bucketLocation{usesInstanceCredentials: instance}).credentials() {
			switch provider.(type) {
			case *credentials.EnvAWS, *credentials.FileAWSCredentials:
			default:
				usesMetadataService = true
			}
		}
		if usesMetadataService != instance {
			t.Errorf("the metadata service is used: %v, want %v", usesMetadataService, instance)
		}
	}
}
