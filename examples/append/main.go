// Appends a line to the key `notes`, without losing the lines of other writers. Needs only the standard library.
//
//	go run . TEXT
package main

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

var client = http.Client{Timeout: 10 * time.Second}

// send returns the response and its body. It ends the program unless the status is a success, or `tolerated`.
func send(request *http.Request, tolerated int) (*http.Response, string) {
	response := must(client.Do(request))
	defer response.Body.Close()
	body := string(must(io.ReadAll(response.Body)))
	if response.StatusCode/100 != 2 && response.StatusCode != tolerated {
		log.Fatalf("status %d: %s", response.StatusCode, body)
	}
	return response, body
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	endpoint, isSet := os.LookupEnv("REVGATE_ENDPOINT")
	if !isSet {
		endpoint = "http://localhost:2379"
	}
	url, line := endpoint+"/kv/notes", strings.Join(os.Args[1:], " ")+"\n"
	for {
		current, notes := send(must(http.NewRequest("GET", url, nil)), http.StatusNotFound)
		revision := current.Header.Get("ETag")
		if current.StatusCode == http.StatusNotFound {
			notes, revision = "", "0"
		}
		put := must(http.NewRequest("PUT", url, strings.NewReader(notes+line)))
		put.Header.Set("If-Match", revision)
		// Status 412 means that another client has written since the read.
		if written, _ := send(put, http.StatusPreconditionFailed); written.StatusCode != http.StatusPreconditionFailed {
			fmt.Print(notes + line)
			return
		}
	}
}
