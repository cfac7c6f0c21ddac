//! The products of docs/how-to/kmip.md.

use super::script::KmipGroup;
use keyraft_tests::TokenKind::Embedded;

#[tokio::test]
async fn rebuilt_requests_of_each_product_get_the_answers_that_it_needs() {
    let settings = "kmip_names = ['kmip.example.com']\nkmip_tls12 = true";
    KmipGroup::form(&[Embedded; 3], settings, &[]).await.run("kmip_products.py", &[]);
}
