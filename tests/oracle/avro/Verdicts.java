import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import org.apache.avro.NameValidator;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** Reads a pair of schemas from each line, and prints four verdicts and the exceptions. */
public class Verdicts {
  static final StringBuilder errors = new StringBuilder();

  /** Parses references and then their user, with the settings of Confluent's registry. */
  static Schema parse(JsonNode texts) {
    Schema.Parser parser = new Schema.Parser(NameValidator.STRICT_VALIDATOR);
    parser.setValidateDefaults(true);
    Schema last = null;
    try {
      for (JsonNode text : texts) last = parser.parse(text.asText());
    } catch (RuntimeException | StackOverflowError error) {
      errors.append(error);
      return null;
    }
    return last;
  }

  static String reads(Schema reader, Schema writer) {
    if (reader == null || writer == null) return "-";
    try {
      var result = SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getResult();
      return result.getIncompatibilities().isEmpty() ? "y" : "n";
    } catch (RuntimeException error) {
      errors.append(error);
      return "n";
    }
  }

  public static void main(String[] arguments) throws Exception {
    var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    var mapper = new ObjectMapper();
    for (String line; (line = input.readLine()) != null; ) {
      JsonNode pair = mapper.readTree(line);
      Schema a = parse(pair.get(0)), b = parse(pair.get(1));
      String valid = (a == null ? "n" : "y") + (b == null ? "n" : "y");
      String verdicts = valid + reads(a, b) + reads(b, a);
      System.out.println(verdicts + errors.toString().replaceAll("[^ -~]", " "));
      errors.setLength(0);
    }
  }
}
