// Uses the registry at the given URL with franz-go's package sr.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/sr"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func same[T comparable](found, expected T) {
	if found != expected {
		panic(fmt.Sprintf("found %v, expected %v", found, expected))
	}
}

func main() {
	ctx, client := context.Background(), must(sr.NewClient(sr.URLs(os.Args[1])))
	same(len(must(client.SupportedTypes(ctx))), 3)
	for kind, texts := range map[sr.SchemaType][2]string{
		sr.TypeAvro:     {`"int"`, `"string"`},
		sr.TypeJSON:     {`{"type":"integer"}`, `{"type":"string"}`},
		sr.TypeProtobuf: {`syntax="proto3"; message A { int32 a = 1; }`, `syntax="proto3"; message A { string a = 1; }`},
	} {
		subject := "go/" + kind.String()
		first, second := sr.Schema{Schema: texts[0], Type: kind}, sr.Schema{Schema: texts[1], Type: kind}
		id := must(client.CreateSchema(ctx, subject, first)).ID
		same(must(client.SchemaByID(ctx, id)).Type, kind)
		same(must(client.SchemaTextByID(ctx, id)), texts[0])
		same(must(client.LookupSchema(ctx, subject, first)).ID, id)
		same(must(client.CheckCompatibility(ctx, subject, -1, second)).Is, false)
		var refusal *sr.ResponseError
		_, err := client.CreateSchema(ctx, subject, second)
		same(errors.As(err, &refusal) && refusal.StatusCode == 409, true)
		same(client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, subject)[0].Err, nil)
		same(client.Compatibility(ctx, subject)[0].Level, sr.CompatNone)
		same(must(client.CreateSchema(ctx, subject, second)).Version, 2)
		same(len(must(client.Schemas(ctx, subject))), 2)
		same(client.ResetCompatibility(ctx, subject)[0].Err, nil)
		same(client.SetMode(ctx, sr.ModeReadOnly, subject)[0].Mode, sr.ModeReadOnly)
		same(client.ResetMode(ctx, subject)[0].Err, nil)
		same(client.DeleteSchema(ctx, subject, 2, sr.SoftDelete), nil)
		same(len(must(client.DeleteSubject(ctx, subject, sr.SoftDelete))), 1)
		same(len(must(client.DeleteSubject(ctx, subject, sr.HardDelete))), 2)
		fmt.Println("franz-go:", kind, "works")
	}
}
