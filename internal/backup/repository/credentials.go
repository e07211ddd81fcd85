package repository

import (
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

var errNoCredentials = errors.New("no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use ~/.aws/credentials")

// credentials returns the credential providers. The metadata service is used only on request, because outside a cloud
// its address may belong to an untrusted host.
func (p bucketLocation) credentials() []credentials.Provider {
	providers := []credentials.Provider{&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}}
	if p.usesInstanceCredentials {
		providers = append(providers, &credentials.IAM{Client: &http.Client{Timeout: responseTimeout}})
	}
	return providers
}

// firstProvider finds the first provider that has credentials, and keeps to it. While a file is being renewed, the
// library's chain would switch to the next provider's identity, or send anonymous requests.
//
// The lock of credentials.Credentials guards it.
type firstProvider struct {
	candidates []credentials.Provider
}

func (f *firstProvider) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	for _, p := range f.candidates {
		// Drop the error, because it may quote a line of the file, with a secret.
		keys, _ := p.RetrieveWithCredContext(cc)
		if keys.AccessKeyID != "" && keys.SecretAccessKey != "" {
			f.candidates = []credentials.Provider{p}
			return keys, nil
		}
		if keys.AccessKeyID != "" || keys.SecretAccessKey != "" {
			// Half a pair is a mistake, which another identity must not hide.
			break
		}
	}
	return credentials.Value{}, errNoCredentials
}

func (f *firstProvider) Retrieve() (credentials.Value, error) { return f.RetrieveWithCredContext(nil) }

func (f *firstProvider) IsExpired() bool { return f.candidates[0].IsExpired() }

// credentialCodes are the errors that new credentials or a new signature may cure. A file that is half written yields
// a wrong key or token. AccessDenied is not among them, because it refuses an action of a known user.
var credentialCodes = []string{"ExpiredToken", "ExpiredTokenException", "TokenRefreshRequired", "InvalidToken", "InvalidTokenId",
	"InvalidAccessKeyId", "SignatureDoesNotMatch", "RequestTimeTooSkewed"}

// lacksCredentials reports whether a request has failed because its credentials were missing or refused.
func lacksCredentials(err error) bool {
	return errors.Is(err, errNoCredentials) || slices.Contains(credentialCodes, responseOf(err).Code)
}

// explainCredentials adds the subject to a refusal of credentials, because a server's message may only mention a token.
func explainCredentials(err error) error {
	if errors.Is(err, errNoCredentials) {
		return err
	}
	return fmt.Errorf("the server refuses the S3 credentials (%s): %w", responseOf(err).Code, err)
}
