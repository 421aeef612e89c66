// Produces with franz-go and OAUTHBEARER for longer than a login lasts: bearer BOOTSTRAP TOKEN_URL
package main

import (
	"context"
	"encoding/json"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
)

func token(context.Context) (oauth.Auth, error) {
	endpoint := strings.Replace(os.Args[2], "//", "//app:secret@", 1)
	response, err := http.PostForm(endpoint, url.Values{"grant_type": {"client_credentials"}})
	if err != nil {
		return oauth.Auth{}, err
	}
	defer response.Body.Close()
	var grant struct {
		Token string `json:"access_token"`
	}
	err = json.NewDecoder(response.Body).Decode(&grant)
	return oauth.Auth{Token: grant.Token}, err
}

func main() {
	client, err := kgo.NewClient(kgo.SeedBrokers(os.Args[1]), kgo.SASL(oauth.Oauth(token)))
	for i := 0; i < 10 && err == nil; i++ {
		err = client.ProduceSync(context.Background(), &kgo.Record{Topic: "t"}).FirstErr()
		time.Sleep(300 * time.Millisecond)
	}
	if err != nil {
		log.Fatal(err)
	}
}
