// Sends a key with the forms of the REST framework's browsable API. Each page has its own, so a double click acts once.
(function ($, { header, key }) {
  $.ajaxPrefilter((options, _original, request) => {
    if (!options.crossDomain) {
      request.setRequestHeader(header, key);
    }
  });

  function show(request) {
    if (!request.status) {
      alert("There was no response. You can safely send the form again.");
      return;
    }
    const isPage = (request.getResponseHeader("Content-Type") || "").startsWith("text/html");
    // A replay and the result of an operation are data.
    const data = $("<pre>").text(`HTTP ${request.status}\n\n${request.responseText || ""}`);
    document.open();
    document.write(isPage ? request.responseText : data.prop("outerHTML"));
    document.close();
  }

  // The REST framework sends its other forms with jQuery. It leaves this one to the browser, which cannot add a header.
  $("#post-object-form form").on("submit", function (event) {
    event.preventDefault();
    $.ajax({
      url: this.getAttribute("action"),
      method: "POST",
      data: new FormData(this),
      contentType: false,
      processData: false,
      dataType: "text",
      headers: { Accept: "text/html" },
      complete: show,
    });
  });
})(jQuery, document.currentScript.dataset);
