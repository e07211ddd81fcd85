package refusals

import "google.golang.org/grpc/status"

// Tag gives a kind to the struct that embeds it. The type and its members are unexported, so it adds no name to a public
// type that embeds it under an unexported alias.
type Tag = tag

type tag struct{ kind Kind }

// NewTag returns the tag of a kind.
func NewTag(kind Kind) Tag { return Tag{kind} }

func (t tag) refusalKind() Kind { return t.kind }

// Tagged is a struct that embeds a Tag.
type Tagged interface{ refusalKind() Kind }

// OfTag returns the kind of a tagged struct.
func OfTag(t Tagged) Kind { return t.refusalKind() }

type plainError struct {
	Tag
	text string
}

func (e *plainError) Error() string { return e.text }

// WithText returns an error with the kind of err, and another text.
func WithText(err error, text string) error { return &plainError{NewTag(Of(err)), text} }

// Plain returns a gRPC error as people should see it: without its code. It keeps the kind.
func Plain(err error) error { return WithText(err, status.Convert(err).Message()) }
