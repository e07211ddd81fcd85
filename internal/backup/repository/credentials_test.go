package repository

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

const wholeProfile = "[default]\naws_access_key_id = user\naws_secret_access_key = secret\naws_session_token = token\n"

// useCredentialsFile makes the file the only source of credentials, and has the server check the token.
func useCredentialsFile(t *testing.T, s *s3Server) (rewrite func(content string)) {
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "")
	s.refuse = func(r *http.Request) (int, string) {
		switch {
		case r.Header.Get("Authorization") == "":
			t.Error("the server got an anonymous request")
			return http.StatusForbidden, "AccessDenied"
		case r.Header.Get("X-Amz-Security-Token") == "":
			return http.StatusForbidden, "InvalidAccessKeyId"
		case r.Header.Get("X-Amz-Security-Token") != "token":
			return http.StatusBadRequest, "InvalidToken"
		}
		return 0, ""
	}
	return func(content string) {
		if err := os.WriteFile(os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), []byte(content), 0o600); err != nil {
			t.Error(err)
		}
	}
}

// A program that renews the file in place leaves it empty or incomplete for a moment.
func TestTheFileOfCredentialsIsRenewed(t *testing.T) {
	for name, cutBefore := range map[string]string{
		"empty":       "[default]",
		"no keys":     "aws_access_key_id",
		"half a line": "_access_key =",
		"no token":    "aws_session_token",
		"cut token":   "ken\n",
	} {
		inVirtualTime(t, name, func(t *testing.T, s *s3Server) {
			rewrite := useCredentialsFile(t, s)
			renewIn := func(d time.Duration) {
				part, _, _ := strings.Cut(wholeProfile, cutBefore)
				rewrite(part)
				time.AfterFunc(d, func() { rewrite(wholeProfile) })
			}
			renewIn(500 * time.Millisecond)
			r := s.mustOpen(t)
			renewIn(20 * time.Second)
			backUp(t, r, "monday")
		})
	}
}

func TestCredentialsKeepTheirSource(t *testing.T) {
	rewrite := useCredentialsFile(t, startS3(t))
	instance := &credentials.Static{Value: credentials.Value{AccessKeyID: "instance", SecretAccessKey: "secret", SignerType: credentials.SignatureV4}}
	source := credentials.New(&firstProvider{[]credentials.Provider{&credentials.FileAWSCredentials{}, instance}})
	rewrite(wholeProfile)
	if keys, err := source.GetWithContext(nil); err != nil || keys.AccessKeyID != "user" {
		t.Fatalf("got the key %q and the error %v, want the key of the file", keys.AccessKeyID, err)
	}
	rewrite("")
	if keys, err := source.GetWithContext(nil); !errors.Is(err, errNoCredentials) {
		t.Errorf("with an empty file, got the key %q and the error %v, want no credentials", keys.AccessKeyID, err)
	}
}

// Every request of a backup is refused once, including the very first.
func TestCredentialsAreRefusedOnce(t *testing.T) {
	for code, status := range map[string]int{"ExpiredToken": 400, "ExpiredTokenException": 403, "TokenRefreshRequired": 400, "InvalidToken": 400,
		"InvalidTokenId": 403, "InvalidAccessKeyId": 403, "SignatureDoesNotMatch": 403, "RequestTimeTooSkewed": 403} {
		inVirtualTime(t, code, func(t *testing.T, s *s3Server) {
			s.refuseEveryOther(status, code)
			backUp(t, s.mustOpen(t), "monday")
		})
	}
}

func (s *s3Server) refuseEveryOther(status int, code string) {
	s.refuse = func(*http.Request) (int, string) {
		if s.requests%2 == 1 {
			return status, code
		}
		return 0, ""
	}
}

// The library keeps credentials until the time at which they claim to expire, even if the server refuses them.
func TestRefusedCredentialsAreFetchedAgain(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("needs cat")
	}
	inVirtualTime(t, "process", func(t *testing.T, s *s3Server) {
		output := filepath.Join(t.TempDir(), "output")
		issue := func(token string) {
			text := `{"Version": 1, "AccessKeyId": "user", "SecretAccessKey": "secret", "SessionToken": "` + token + `", "Expiration": "2100-01-01T00:00:00Z"}`
			if err := os.WriteFile(output, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		useCredentialsFile(t, s)("[default]\ncredential_process = cat " + output + "\n")
		issue("token")
		r := s.mustOpen(t)
		issue("next")
		s.refuse = func(r *http.Request) (int, string) {
			if r.Header.Get("X-Amz-Security-Token") != "next" {
				return http.StatusBadRequest, "ExpiredToken"
			}
			return 0, ""
		}
		backUp(t, r, "monday")
	})
}

// Bad credentials must not look like a lost location, or a take-over would go on without the archive.
func TestBadCredentialsAtTheStart(t *testing.T) {
	for name, c := range map[string]struct{ profile, keyInEnvironment, want string }{
		"none":      {want: "no S3 credentials: set AWS_ACCESS_KEY_ID"},
		"no secret": {profile: wholeProfile, keyInEnvironment: "other", want: "no S3 credentials: set AWS_ACCESS_KEY_ID"},
		"wrong":     {profile: strings.Replace(wholeProfile, "= token", "= wrong", 1), want: "the server refuses the S3 credentials (InvalidToken)"},
	} {
		inVirtualTime(t, name, func(t *testing.T, s *s3Server) {
			useCredentialsFile(t, s)(c.profile)
			t.Setenv("AWS_ACCESS_KEY_ID", c.keyInEnvironment)
			began := time.Now()
			_, err := s.open(t, "")
			if err == nil || !strings.Contains(err.Error(), c.want) || IsUnreachable(err) {
				t.Errorf("got %v (unreachable: %v), want %q", err, IsUnreachable(err), c.want)
			}
			if took := time.Since(began); took > 3*time.Second {
				t.Errorf("the refusal took %v", took)
			}
		})
	}
}

func TestCredentialsAreNeverRenewed(t *testing.T) {
	for _, timeout := range []time.Duration{5 * time.Second, time.Hour} {
		inVirtualTime(t, timeout.String(), func(t *testing.T, s *s3Server) {
			r := s.mustOpen(t)
			s.refuse = func(*http.Request) (int, string) { return http.StatusBadRequest, "ExpiredToken" }
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			began := time.Now()
			_, err := r.Names(ctx)
			if took := time.Since(began); err == nil || IsUnreachable(err) || took > 2*time.Minute {
				t.Errorf("got %v after %v (unreachable: %v), want a refusal within two minutes", err, took, IsUnreachable(err))
			}
		})
	}
}
