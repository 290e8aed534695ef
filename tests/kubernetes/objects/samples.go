// Samples with zero values and absent fields. The samples of k8s.io/api set every field, so they have neither.

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/cbor"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
)

const depthMax = 12

var rawValues = []string{`{"a":[1,-2.5,true,null,"b"]}`, `{}`}

// JSON texts for the types of specialTypes that are not made of other structures.
var specialValues = map[string][]string{
	"time":        {`"2024-02-29T23:59:58Z"`, `"1969-12-31T00:00:00Z"`, `"1970-01-01T00:00:00Z"`},
	"microtime":   {`"2024-02-29T23:59:58.000120Z"`, `"1970-01-01T00:00:00.000000Z"`},
	"duration":    {`"1h0m3.25s"`, `"-90s"`, `"1500us"`, `"1001ns"`, `"7ns"`},
	"quantity":    {`"100m"`, `"2Gi"`},
	"intorstring": {`-8`, `"25%"`, `""`},
	"raw":         rawValues,
}

func writeSamples(scheme *runtime.Scheme, directory string) {
	must(os.MkdirAll(directory, 0o755))
	wire, concise := protobuf.NewSerializer(scheme, scheme), cbor.NewSerializer(scheme, scheme)
	for kind, t := range kinds(scheme) {
		if _, isStored := t.FieldByName("ObjectMeta"); !isStored {
			continue
		}
		for _, percent := range []int{0, 50, 80} {
			group := strings.ReplaceAll(kind.GroupVersion().String(), "/", ".")
			name := fmt.Sprintf("%s.%s.%d", group, kind.Kind, percent)
			random := rand.New(rand.NewPCG(uint64(crc32.ChecksumIEEE([]byte(name))), 0))
			value := reflect.New(t)
			filler{random, percent}.fill(value.Elem(), 0)
			object := value.Interface().(runtime.Object)
			object.GetObjectKind().SetGroupVersionKind(kind)

			// The API server returns what it has read from the store, which differs in empty lists.
			stored := encode(wire, object)
			object, _, err := wire.Decode(stored, nil, nil)
			must(err)
			text, err := json.Marshal(object)
			must(err)
			files := map[string][]byte{".pb": stored, ".json": text, ".cbor": encode(concise, object)}
			for extension, content := range files {
				must(os.WriteFile(filepath.Join(directory, name+extension), content, 0o644))
			}
		}
	}
}

func encode(encoder runtime.Encoder, object runtime.Object) []byte {
	var out bytes.Buffer
	must(encoder.Encode(object, &out))
	return out.Bytes()
}

// A filler sets a share of the fields of an object.
type filler struct {
	random  *rand.Rand
	percent int
}

func (f filler) fill(value reflect.Value, depth int) {
	t := value.Type()
	if depth > depthMax || depth > 2 && f.random.IntN(100) >= f.percent || f.percent == 0 {
		return
	}
	if texts := specialValues[specialTypes[t.Name()]]; texts != nil {
		must(json.Unmarshal([]byte(texts[f.random.IntN(len(texts))]), value.Addr().Interface()))
		return
	}
	switch t.Kind() {
	case reflect.String:
		value.SetString([]string{"text", "ä \"<\n", "1"}[f.random.IntN(3)])
	case reflect.Bool:
		value.SetBool(true)
	case reflect.Int32, reflect.Int64:
		value.SetInt(int64(f.random.Uint64()) >> (64 - t.Bits()))
	case reflect.Uint8:
		value.SetUint(f.random.Uint64N(256))
	case reflect.Float64:
		value.SetFloat([]float64{3, -0.5, 0.1, 100000.5}[f.random.IntN(4)])
	case reflect.Pointer:
		value.Set(reflect.New(t.Elem()))
		f.fill(value.Elem(), depth+1)
	case reflect.Slice:
		length := f.random.IntN(3)
		value.Set(reflect.MakeSlice(t, length, length))
		for index := range length {
			f.fill(value.Index(index), depth+1)
		}
	case reflect.Map:
		element := reflect.New(t.Elem()).Elem()
		f.fill(element, depth+1)
		value.Set(reflect.MakeMap(t))
		value.SetMapIndex(reflect.ValueOf("key").Convert(t.Key()), element)
	case reflect.Struct:
		for index := range t.NumField() {
			f.fill(value.Field(index), depth+1)
		}
	}
}
