package compat

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	_ "github.com/flotilla-kv/flotilla/api/flotilla/v1" // registers the files
)

// TestWireCompat checks that the released RPCs, fields and enums are unchanged, so that nodes and clients of earlier
// releases can still talk to this build.
func TestWireCompat(t *testing.T) {
	offers := wireOffers()
	_, released := readList(t, ".", "wire.txt")
	// Only nodes have set these fields, and they do without an answer to them. Their numbers are reserved.
	for _, field := range []string{"Request.takes_batch_offer", "Txn.takes_batch_offer", "Response.offers_batch", "Run.contended"} {
		if name := "field flotilla.v1." + field; os.Getenv("COMPAT_RECORD") == "" {
			offers[name] = released[name]
		}
	}
	offers.Compare(t, ".", "wire.txt")
}

// wireOffers returns the RPCs, fields and enums of the .proto files.
func wireOffers() Offers {
	offers := make(Offers)
	protoregistry.GlobalFiles.RangeFilesByPackage("flotilla.v1", func(file protoreflect.FileDescriptor) bool {
		for service := range descriptors(file.Services()) {
			for method := range descriptors(service.Methods()) {
				offers[fmt.Sprintf("rpc %s/%s", service.FullName(), method.Name())] = fmt.Sprintf("%s to %s",
					messageType(method.Input(), method.IsStreamingClient()), messageType(method.Output(), method.IsStreamingServer()))
			}
		}
		offers.addEnums(file.Enums())
		offers.addMessages(file.Messages())
		return true
	})
	return offers
}

// descriptors ranges over a list of descriptors.
func descriptors[D any](list interface {
	Len() int
	Get(int) D
}) func(func(D) bool) {
	return func(yield func(D) bool) {
		for i := range list.Len() {
			if !yield(list.Get(i)) {
				return
			}
		}
	}
}

func messageType(message protoreflect.MessageDescriptor, isStream bool) string {
	if isStream {
		return "stream of " + string(message.FullName())
	}
	return string(message.FullName())
}

func (o Offers) addEnums(enums protoreflect.EnumDescriptors) {
	for enum := range descriptors(enums) {
		for value := range descriptors(enum.Values()) {
			o[fmt.Sprintf("enum %s %s", enum.FullName(), value.Name())] = fmt.Sprint(value.Number())
		}
	}
}

func (o Offers) addMessages(messages protoreflect.MessageDescriptors) {
	for message := range descriptors(messages) {
		for field := range descriptors(message.Fields()) {
			kind := []string{fmt.Sprint(field.Number()), field.Cardinality().String(), field.Kind().String()}
			if field.Message() != nil {
				kind = append(kind, string(field.Message().FullName()))
			}
			if field.Enum() != nil {
				kind = append(kind, string(field.Enum().FullName()))
			}
			if oneof := field.ContainingOneof(); oneof != nil {
				kind = append(kind, "in", string(oneof.Name()))
			}
			o["field "+string(field.FullName())] = strings.Join(kind, " ")
		}
		o.addEnums(message.Enums())
		o.addMessages(message.Messages())
	}
}
