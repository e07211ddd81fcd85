package repository

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

var errForeignResponse = errors.New("not a valid S3 response")

// checkedTransport turns responses that the library would misread into errors, which are retried. The library takes any
// XML with status 200 for a listing, even an error, and any 404 for a missing file, even that of a proxy whose server
// is restarting. After either, Sweep would remove pieces that are in use. It also ignores the response to an upload.
type checkedTransport struct{ http.RoundTripper }

func (c checkedTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := c.RoundTripper.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	isValid := true
	switch {
	case response.StatusCode == http.StatusNotFound:
		isValid = peekRoot(response) == "error"
	case response.StatusCode != http.StatusOK:
	case request.URL.Query().Has("prefix"):
		// Not all servers call it ListBucketResult.
		isValid = strings.HasPrefix(peekRoot(response), "list")
	case request.Method == http.MethodPut:
		root := peekRoot(response)
		isValid = root != "error" && root != "html"
	}
	if !isValid {
		defer response.Body.Close()
		start, _ := io.ReadAll(io.LimitReader(response.Body, quotedBytesMax))
		return nil, fmt.Errorf("%w: %s %q", errForeignResponse, response.Status, start)
	}
	if w, ok := request.Context().Value(lifecycleCopyKey{}).(io.Writer); ok && request.URL.Query().Has("lifecycle") {
		response.Body = readCloser{io.TeeReader(response.Body, w), response.Body}
	}
	return response, nil
}

// lifecycleCopyKey is the context key of a writer that gets a bucket's lifecycle rules as XML, which the library does not
// return.
type lifecycleCopyKey struct{}

const (
	// peekBytesMax limits the search for the root of a response.
	peekBytesMax = 64 << 10
	// quotedBytesMax limits how much of a response an error shows.
	quotedBytesMax = 200
)

// peekRoot returns the name of a body's first XML or HTML element in lower case, or "". It does not consume the body.
func peekRoot(response *http.Response) string {
	var seen bytes.Buffer
	decoder := xml.NewDecoder(io.TeeReader(io.LimitReader(response.Body, peekBytesMax), &seen))
	decoder.Strict = false
	response.Body = readCloser{io.MultiReader(&seen, response.Body), response.Body}
	for {
		token, err := decoder.RawToken()
		if err != nil {
			return ""
		}
		if element, ok := token.(xml.StartElement); ok {
			return strings.ToLower(element.Name.Local)
		}
	}
}

type readCloser struct {
	io.Reader
	io.Closer
}
